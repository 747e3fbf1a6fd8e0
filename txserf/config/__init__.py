"""Reads and checks options, configuration files and keys."""
