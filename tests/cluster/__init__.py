"""Tests of ``txserf/_cluster/``: views, discovery, templates and handlers."""
