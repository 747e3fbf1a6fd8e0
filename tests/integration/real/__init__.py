"""Every part of txserf on real agents."""
