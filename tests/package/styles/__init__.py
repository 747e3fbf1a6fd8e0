"""Twisted, asyncio and blocking programs have the same API."""
