"""Connections to the members of a view. Import these names from `txserf`."""
