"""The service that ``txserf run`` and ``twistd txserf`` run."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from txserf.service.options import Options as Options
    from txserf.service.tap import makeService as makeService

# These modules load at their first use, because commands such as ``txserf members`` do not need them.
_LAZY = {"makeService": "txserf.service.tap", "Options": "txserf.service.options"}

if not TYPE_CHECKING:  # otherwise mypy would accept any attribute

    def __getattr__(name: str) -> object:
        if name not in _LAZY:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_LAZY[name]), name)
