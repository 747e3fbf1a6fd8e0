"""Tests of ``txserf/blocking/``: the API for threads."""
