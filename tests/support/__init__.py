"""Tests of ``txserf/_support/``."""
