"""Connections that fail, fuzzers, and agents that are killed at random."""
