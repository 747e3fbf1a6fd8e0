"""The former import path of `Observer` and `Outcome`. Import them from `txserf.handlers`."""

from txserf.handlers.observer import Observer, Outcome

__all__ = ["Observer", "Outcome"]
