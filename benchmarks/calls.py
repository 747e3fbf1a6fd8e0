"""Calls of ``members`` to a real agent with two members."""

from __future__ import annotations

import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.python.failure import Failure

import txserf

Call = Callable[[], Awaitable[Any]]


@asynccontextmanager
async def client(address: str) -> AsyncIterator[Call]:
    async with txserf.Client(address) as face:
        await face.connect().when_connected()
        yield lambda: face.members().request()


@asynccontextmanager
async def serf(address: str) -> AsyncIterator[Call]:
    async with txserf.Serf(address) as face:
        await face.ping()
        yield face.members


def time_txserf(
    calls: int,
    connect: Callable[[str], AbstractAsyncContextManager[Call]],
    address: str,
    in_flight: int,
) -> float:
    """Return the seconds of *calls*, with *in_flight* of them at the same time."""

    async def measure() -> float:
        async with connect(address) as call:
            remaining = iter(range(calls))

            async def worker() -> None:
                for _ in remaining:
                    await call()

            start = time.perf_counter()
            await gatherResults([Deferred.fromCoroutine(worker()) for _ in range(in_flight)])
            return time.perf_counter() - start

    return run(measure)


def run(function: Callable[[], Coroutine[Any, Any, float]]) -> float:
    """Run the reactor until a coroutine has returned. Unlike `react`, this works several times in a process."""
    from twisted.internet import reactor

    running: Any = reactor
    results: list[float | Failure] = []

    def begin() -> None:
        Deferred.fromCoroutine(function()).addBoth(results.append).addBoth(
            lambda _: running.crash()
        )

    running.callWhenRunning(begin)
    running.run(installSignalHandlers=False)
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]


def time_go_client(calls: int, program: str, address: str, in_flight: int) -> float:
    """Return the seconds that Serf's own Go client needs."""
    return float(subprocess.check_output([program, address, str(in_flight), str(calls)]))


def serfclient(calls: int, address: str) -> float:
    """Return the seconds that serfclient needs, which makes one call after the other."""
    from serfclient.client import SerfClient

    host, _, port = address.rpartition(":")
    face = SerfClient(host=host, port=int(port))
    start = time.perf_counter()
    for _ in range(calls):
        face.members()
    return time.perf_counter() - start
