"""Reads and checks options, configuration files and RPC keys."""
