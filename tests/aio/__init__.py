"""Tests of ``txserf/aio/``: the API for asyncio."""
