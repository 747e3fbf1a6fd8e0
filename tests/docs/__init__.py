"""Tests of what the README, ``docs/`` and ``examples/`` show."""
