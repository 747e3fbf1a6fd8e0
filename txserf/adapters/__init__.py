"""What `txserf.aio` and `txserf.blocking` have in common."""
