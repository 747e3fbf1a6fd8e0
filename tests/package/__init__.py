"""Rules for the whole package: errors, secrets, imports, layers, plugins and the layout."""
