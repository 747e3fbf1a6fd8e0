"""Tests of ``txserf/_core/``: the Twisted client, in memory."""
