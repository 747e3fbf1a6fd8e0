"""`Router`, and the classes that belong to it."""

from txserf._cluster.handlers.observer import Observer, Outcome
from txserf._cluster.handlers.router import Router
from txserf._cluster.handlers.service import RouterService

__all__ = ["Observer", "Outcome", "Router", "RouterService"]
