"""`Options` and `makeService` of ``twistd txserf``, for your own ``.tac`` file."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from txserf._support.reasons import reason_text

if TYPE_CHECKING:
    from txserf._app.service.options import Options as Options
    from txserf._app.service.tap import makeService as makeService

__all__ = ["Options", "makeService"]

# These names are imported on first use, because they load most of txserf.
_LAZY = {"makeService": "txserf._app.service.tap", "Options": "txserf._app.service.options"}

if not TYPE_CHECKING:  # otherwise mypy would accept any attribute

    def __getattr__(name: str) -> object:
        if name not in _LAZY:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            return getattr(import_module(_LAZY[name]), name)
        except ImportError as error:  # twistd shows it as it is, so say what to install
            raise ImportError(reason_text(error)) from error
