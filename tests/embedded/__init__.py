"""Tests of ``txserf/embedded/``: the simulated cluster."""
