"""The subcommands of ``txserf``."""
