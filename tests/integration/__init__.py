"""Tests with real agents, failing networks and other applications."""
