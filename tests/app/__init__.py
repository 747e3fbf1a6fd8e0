"""Tests of ``txserf/_app/``: the command line, the service and its web page."""
