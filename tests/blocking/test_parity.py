"""The asyncio and blocking classes have the methods and arguments of the Twisted classes."""

from __future__ import annotations

import inspect
from collections.abc import Callable

import pytest
from twisted.application.service import Service

import txserf
from txserf import aio, blocking, embedded

# These give access to Twisted objects, or need a Clock.
TWISTED_ONLY = {
    "Serf.factory",
    "Serf.clock",
    "Serf.state",
    "Serf.on_state_change",
    "Serf.hosts",
    "Serf.connected_host",
    "Serf.connections",
    "Serf.failovers",
    "Serf.add_timeout",
    "Serf.timeout_error",
    "Serf.replace_hosts",
    "Serf.when_restarted",
    "ClusterView.stream",
    "Client.factory",
    "EmbeddedCluster.settle",
}

PAIRS = [
    (txserf.Serf, aio.Serf),
    (txserf.Serf, blocking.Serf),
    (txserf.ClusterView, aio.ClusterView),
    (txserf.ClusterView, blocking.ClusterView),
    (txserf.Advertisement, aio.Advertisement),
    (txserf.Advertisement, blocking.Advertisement),
    (txserf.EventStream, blocking.Stream),
    (txserf.Client, blocking.Client),
    (embedded.EmbeddedCluster, blocking.EmbeddedCluster),
]


def parameters(function: Callable[..., object]) -> set[str]:
    declared = inspect.signature(function).parameters.values()
    return {
        str(parameter) for parameter in declared if parameter.name not in ("reactor", "on_event")
    }


@pytest.mark.parametrize(("original", "facade"), PAIRS)
def test_no_method_and_no_argument_is_missing(original: type, facade: type) -> None:
    public = {name for name in dir(original) if not name.startswith("_")} - set(dir(Service))
    names = {name for name in public if f"{original.__name__}.{name}" not in TWISTED_ONLY}
    assert names - set(dir(facade)) == set()
    if original not in (txserf.Advertisement, txserf.EventStream):  # users never create these
        names.add("__init__")
    for name in names:
        method = getattr(original, name)
        if callable(method) and name != "handling":
            assert parameters(method) <= parameters(getattr(facade, name)), name
