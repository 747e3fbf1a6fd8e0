"""Twisted, asyncio and blocking calls have one API. This module lists every difference."""

from __future__ import annotations

import inspect
import pydoc
import re
from fnmatch import fnmatchcase
from types import ModuleType

import pytest

import txserf
from txserf import aio, blocking, embedded
from txserf._cluster.membership.changes import Changes
from txserf.handlers import RouterService

#: For every reason, patterns for ``style.Class.name`` or ``style.Class.method(argument)``.
DIFFERENCES = {
    "These are objects of Twisted, or need a Clock.": [
        "*(reactor)",
        "*.factory",
        "*.clock",
        "*.finished",
        "*.settle",
        "aio.*.twisted",
        "blocking.*.proxy",
    ],
    "These are for other packages of txserf.": [
        "*.Serf.session",
        "*.Serf.close_hooks",
        "*.Serf.pinned_by",
        "*.Serf.watcher",
        "*.Changes.put",
        "*.Changes.finish",
        "*.RouterService.serf",
        "*.RouterService.failed",
        "*.RouterService.local_node",
        "*.RouterService.observer",
    ],
    "handling() is the context manager, and only yields the service.": ["*.RouterService.with"],
    "create_task() needs the methods of a coroutine.": [
        "aio.Query.send",
        "aio.Query.throw",
        "aio.Query.close",
    ],
    "serf/ cannot import Router for the annotation.": ["*.Serf.handling(router)"],
    "Twisted inherits it from Deferred.": ["aio.Query.cancel"],
    "A thread has no other way to limit a for loop.": [
        "blocking.*.timeout",
        "blocking.Serf.stream(timeout)",
        "blocking.Serf.monitor(timeout)",
        "blocking.ClusterView.changes(timeout)",
    ],
    "In Twisted, the cleanup of a test closes it.": ["blocking.EmbeddedCluster.with"],
}

#: A Twisted class and its counterparts. A blocking ``query()`` returns the result, not a `Query`.
CLASSES: list[tuple[type, ...]] = [
    (txserf.Serf, aio.Serf, blocking.Serf),
    (txserf.ClusterView, aio.ClusterView, blocking.ClusterView),
    (txserf.EventStream, aio.EventStream, blocking.EventStream),
    (txserf.LogStream, aio.LogStream, blocking.LogStream),
    (Changes, aio.Changes, blocking.Feed),
    (txserf.Query, aio.Query),
    (txserf.QueryEvent, aio.QueryEvent, blocking.QueryEvent),
    (txserf.Advertisement, aio.Advertisement, blocking.Advertisement),
    (RouterService, aio.RouterService, blocking.RouterService),
    (txserf.Client, blocking.Client),
    (embedded.EmbeddedCluster, blocking.EmbeddedCluster),
]
COUNTERPARTS = [(original, other) for original, *others in CLASSES for other in others]
CREATED_BY_USERS = {"Serf", "ClusterView", "Client", "EmbeddedCluster"}
STATEMENTS = {"__enter__": "with", "__aenter__": "with", "__iter__": "for", "__aiter__": "for"}


def public_names(cls: type) -> set[str]:
    """Return the names that txserf gives a class, including the attributes of its instances."""
    names: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.startswith("txserf"):
            names.update(vars(base))
            names.update(re.findall(r"\bself\.(\w+)(?:: .*)? = ", inspect.getsource(base)))

    def is_public(name: str) -> bool:
        docstring = inspect.getdoc(getattr(cls, name, None)) or ""
        return not name.startswith("_") and ":meta private:" not in docstring

    return set(filter(is_public, names)) - {"startService", "stopService"}


def describe(cls: type) -> dict[str, object]:
    """Return the names, statements and arguments of a class, the latter with their details."""
    names = public_names(cls)
    if cls.__name__ in CREATED_BY_USERS:
        names.add("__init__")

    api: dict[str, object] = dict.fromkeys(names)
    api.update({statement: None for name, statement in STATEMENTS.items() if hasattr(cls, name)})
    for name in names:
        method = getattr(cls, name, None)
        if inspect.isfunction(method):
            for index, argument in enumerate(inspect.signature(method).parameters.values()):
                position = None if argument.kind is argument.KEYWORD_ONLY else index
                api[f"{name}({argument.name})"] = (position, str(argument))
    return api


def differences(original: type, other: type) -> set[str]:
    expected = describe(original)
    actual = describe(other)
    missing = expected.keys() ^ actual.keys()
    different = {key for key, _ in expected.items() ^ actual.items()}
    of_missing_methods = {key for key in different if key.rpartition("(")[0] in missing}

    style = other.__module__.split(".")[1]
    return {f"{style}.{original.__name__}.{key}" for key in different - of_missing_methods}


def test_names_and_signatures_differ_only_for_the_listed_reasons() -> None:
    found = {name for pair in COUNTERPARTS for name in differences(*pair)}
    for patterns in DIFFERENCES.values():
        for pattern in patterns:
            found = {name for name in found if not fnmatchcase(name, pattern)}
    assert not found, "\n".join(sorted(found))


@pytest.mark.parametrize("style", [aio, blocking])
def test_every_style_exports_every_error(style: ModuleType) -> None:
    for name in txserf.__all__:
        value = getattr(txserf, name)
        if inspect.isclass(value) and issubclass(value, Exception):
            assert getattr(style, name) is value
            assert name in style.__all__


@pytest.mark.parametrize("cls", [other for _, other in COUNTERPARTS])
def test_help_promises_no_deferred(cls: type) -> None:
    for name in public_names(cls) - {"bound"}:
        method = getattr(cls, name, None)
        if inspect.isfunction(method):
            assert "Deferred" not in pydoc.render_doc(method), name
