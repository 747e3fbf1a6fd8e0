"""Tests of what all parts share: ``txserf/_support/``, errors, imports, plugins and the layout."""
