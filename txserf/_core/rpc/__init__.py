"""Serf's RPC without I/O: its encoding, its commands and their values."""
