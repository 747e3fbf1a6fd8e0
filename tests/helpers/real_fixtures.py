"""The fixtures of both folders named ``real``. They close what they have made after each test."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import ILogObserver, formatEvent, globalLogPublisher
from zope.interface import implementer

from tests.helpers.agent_proxy import Listeners
from tests.helpers.in_reactor import reactor, wait_for
from tests.helpers.router_harness import NewHarness, RouterHarness
from tests.helpers.service_process import ServiceLauncher
from txserf._core.client.client import Client

#: Makes a `Client` that is disconnected after the test.
NewClient = Callable[..., Client]

#: Starts a server that is closed after the test, and returns its ``127.0.0.1:port``.
Listen = Callable[..., str]


@pytest.fixture(autouse=True)
def clean_reactor(long_timeouts: None) -> Iterator[None]:
    """Check that the test left no timer and no socket in the reactor, and no failure in the log."""
    wait_for(deferLater(reactor, 0))  # the first run of the reactor adds a few readers of its own
    before = _timers_and_sockets()
    failures: list[Any] = []

    @implementer(ILogObserver)
    def observe(event: Any) -> None:
        if "log_failure" in event:
            failures.append(event["log_failure"])

    globalLogPublisher.addObserver(observe)
    yield
    wait_for(deferLater(reactor, 0))
    globalLogPublisher.removeObserver(observe)
    assert _timers_and_sockets() - before == set()
    assert failures == []


def _timers_and_sockets() -> set[Any]:
    return {*reactor.getDelayedCalls(), *reactor.getReaders(), *reactor.getWriters()}


@pytest.fixture
def new_client(clean_reactor: None) -> Iterator[NewClient]:
    clients: list[Client] = []

    def make(*hosts: Any, **options: Any) -> Client:
        clients.append(Client(*hosts, **options))
        return clients[-1]

    yield make
    for client in clients:
        wait_for(client.disconnect())


@pytest.fixture
def listen(clean_reactor: None) -> Iterator[Listen]:
    listeners = Listeners()
    yield listeners.listen
    wait_for(Deferred.fromCoroutine(listeners.close()))


@pytest.fixture
def new_harness(clean_reactor: None) -> Iterator[NewHarness]:
    harnesses: list[RouterHarness] = []

    def make(*arguments: Any, **options: Any) -> RouterHarness:
        harnesses.append(RouterHarness(*arguments, **options))
        return harnesses[-1]

    yield make
    for harness in harnesses:
        wait_for(Deferred.fromCoroutine(harness.close()))


@pytest.fixture
def log() -> Iterator[list[str]]:
    """The lines that txserf logs."""
    lines: list[str] = []

    @implementer(ILogObserver)
    def observe(event: Any) -> None:
        if str(event.get("log_namespace", "")).startswith("txserf"):
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


@pytest.fixture
def start_service(tmp_path: Path) -> Iterator[ServiceLauncher]:
    launcher = ServiceLauncher(tmp_path)
    yield launcher
    launcher.kill_all()
