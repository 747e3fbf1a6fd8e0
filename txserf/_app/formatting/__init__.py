"""Turns members and events into text, tables and inventories."""
