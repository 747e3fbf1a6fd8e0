"""Tests that run on a real agent and on an embedded one, to show that both behave alike."""
