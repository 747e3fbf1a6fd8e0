"""What txserf needs from the operating system: files, child processes and the reactor."""
