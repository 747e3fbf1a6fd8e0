"""Files that are rendered from the members of a view. Import `Template` from `txserf`."""
