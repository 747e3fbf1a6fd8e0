"""A live view of the members. Import its names from `txserf`."""
