"""Subclasses see the same calls as those of Twisted's own ``ReconnectingClientFactory``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, ReconnectingClientFactory
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import Agent, Log, Reactor
from txserf import ConnectionLost, SerfClientFactory, SerfProtocol
from txserf.connection.exchange import Reply

# What ``clientConnectionLost`` and ``clientConnectionFailed`` may do.
Reaction = Callable[[Any, Any, Callable[[], object]], object]
REACTIONS: dict[str, Reaction] = {
    "super": lambda factory, connector, base: base(),
    "retry": lambda factory, connector, base: factory.retry(connector),
    "connect": lambda factory, connector, base: connector.connect(),
    "later": lambda factory, connector, base: factory.clock.callLater(3, connector.connect),
    "nothing": lambda factory, connector, base: None,
    "stop before": lambda factory, connector, base: (factory.stopTrying(), base()),
    "stop after": lambda factory, connector, base: (base(), factory.stopTrying()),
    "stop by base class": lambda factory, connector, base: (
        base(),
        ReconnectingClientFactory.stopTrying(factory),
    ),
}
OUTCOMES = ["refuse", "drop", "serve", "refuse", "serve", "serve", *["refuse"] * 4]


def make_factory(bases: tuple[Any, Any], react: Reaction, calls_super: bool) -> Any:
    """Return a factory that records every call of itself and of its protocols in ``seen``."""
    factory_base, protocol_base = bases
    seen: list[object] = []

    class RecordingProtocol(protocol_base):  # type: ignore[misc, valid-type]  # a variable
        def connectionMade(self) -> None:
            if calls_super:
                super().connectionMade()
                self.factory.resetDelay()
            seen.append("connectionMade")

        def connectionLost(self, reason: Any) -> None:
            super().connectionLost(reason)
            seen.append(("connectionLost", reason.type))

    class RecordingFactory(factory_base):  # type: ignore[misc, valid-type]  # a variable
        protocol = RecordingProtocol
        maxDelay = 2

        def __init__(self) -> None:
            super().__init__()
            self.seen = seen

        def startFactory(self) -> None:
            seen.append("startFactory")

        def stopFactory(self) -> None:
            seen.append("stopFactory")

        def startedConnecting(self, connector: Any) -> None:
            seen.append(("startedConnecting", connector.state, connector.getDestination()))
            if calls_super:
                super().startedConnecting(connector)

        def buildProtocol(self, addr: Any) -> Any:
            seen.append(("buildProtocol", addr))
            if calls_super:
                return super().buildProtocol(addr)
            self.resetDelay()
            return RecordingProtocol()

        def clientConnectionLost(self, connector: Any, reason: Any) -> None:
            base = super().clientConnectionLost
            react(self, connector, lambda: base(connector, reason))
            seen.append(("clientConnectionLost", connector.state, reason.type, self.retries))

        def clientConnectionFailed(self, connector: Any, reason: Any) -> None:
            base = super().clientConnectionFailed
            react(self, connector, lambda: base(connector, reason))
            seen.append(("clientConnectionFailed", connector.state, reason.type, self.retries))

    return RecordingFactory()


def play(factory: Any, reactor: Reactor, outcomes: list[str]) -> None:
    """End the attempts of a factory in these ways, as long as it makes any."""
    for outcome in outcomes:
        reactor.advance(4)
        connector = reactor.connectors[-1]
        if connector.state != "connecting":
            return
        if outcome == "refuse":
            connector.refuse()
            continue

        agent = connector.accept()
        if outcome == "serve" and isinstance(factory, SerfClientFactory):
            assert agent.answer_handshake()[1].body == {"AuthKey": "k"}
            assert factory.open_connection is not None
            assert factory.open_connection.factory is factory
        reactor.advance(2)
        agent.lose()


@pytest.mark.parametrize("reaction", REACTIONS)
@pytest.mark.parametrize("calls_super", [True, False])
@pytest.mark.parametrize("way", ["start", "connectTCP"])
def test_a_subclass_sees_the_calls_of_twisted(
    reaction: str, calls_super: bool, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SERF_RPC_AUTH", "k")
    monkeypatch.setenv("SERF_RPC_ADDR", "127.0.0.1:7400" if way == "start" else "127.0.0.2")

    def record(bases: tuple[Any, Any], way: str, retries: int | None, outcomes: list[str]) -> Any:
        reactor = Reactor()
        monkeypatch.setattr("txserf.connection.connector.reactor_or_global", lambda _: reactor)
        factory = make_factory(bases, REACTIONS[reaction], calls_super)
        factory.clock = reactor
        factory.maxRetries = retries
        if way == "start":
            factory.start()
        else:
            reactor.connectTCP("127.0.0.1", 7400, factory)
        play(factory, reactor, outcomes)
        return factory.seen

    for retries in (None, 0, 2):
        for outcomes in (OUTCOMES, OUTCOMES[2:]):
            ours = record((SerfClientFactory, SerfProtocol), way, retries, outcomes)
            theirs = record((ReconnectingClientFactory, Protocol), "connectTCP", retries, outcomes)
            assert ours == theirs


def test_hooks_can_be_assigned_to_an_instance() -> None:
    reactor = Reactor()
    factory: Any = SerfClientFactory(reactor=reactor)
    factory.startedConnecting = lambda connector: None
    factory.buildProtocol = lambda addr: SerfProtocol()
    factory.clientConnectionFailed = lambda connector, reason: factory.retry(connector)
    factory.clientConnectionLost = factory.clientConnectionFailed

    connector = reactor.connectTCP("127.0.0.1", 7400, factory)
    for _ in range(2):
        connector.refuse()
        reactor.advance(4)
        agent = connector.accept()
        agent.answer_handshake()
        agent.lose()
        reactor.advance(4)
    assert factory.connections == 2


def test_a_protocol_may_use_common_names_for_its_own_purposes() -> None:
    class Announcer(SerfProtocol):
        def connectionMade(self) -> None:
            self.calls = [self.send("hello")]

        def send(self, name: str) -> Deferred[Reply]:
            return self.call("event", {"Name": name})

        def stop(self) -> None:
            self.close()

    reactor = Reactor()
    agent = Agent(Announcer(reactor=reactor))
    agent.answer_handshake()
    agent.reply(agent.expect_request("event").seq)
    reactor.advance(30)
    agent.expect_request("stop")  # the heartbeat


def test_a_factory_keeps_only_one_of_several_connectors() -> None:
    reactor = Reactor()
    factory = SerfClientFactory(reactor=reactor)
    first = reactor.connectTCP("127.0.0.1", 7400, factory)
    second = reactor.connectTCP("127.0.0.1", 7401, factory)
    for _ in range(3):
        for connector in (first, second):
            if connector.state == "connecting":
                connector.refuse()
        reactor.advance(5)
    assert (first.attempts, second.attempts) == (1, 4)

    factory.stopTrying()
    assert reactor.getDelayedCalls() == []


def test_a_missing_call_of_init_is_an_error_before_anything_is_sent() -> None:
    class Factory(SerfClientFactory):
        def __init__(self) -> None:
            pass

    class Client(SerfProtocol):
        def __init__(self) -> None:
            pass

    for connect in (
        lambda: Factory().start(),
        lambda: Reactor().connectTCP("127.0.0.1", 7400, Factory()),
        lambda: Agent(Client()),
    ):
        with pytest.raises(TypeError, match=r"__init__\(\) has to call its base class"):
            connect()


class MissingConnectionLostTests(SynchronousTestCase):
    def test_the_mistake_is_logged_and_nothing_hangs(self) -> None:
        class Forgetful(SerfProtocol):
            def connectionLost(self, reason: Any = None) -> None:
                pass

        log = Log(self)
        for way in ("start", "connectTCP"):
            reactor = Reactor()
            factory = SerfClientFactory("127.0.0.1", reactor=reactor)
            factory.protocol = Forgetful
            if way == "start":
                factory.start()
            else:
                reactor.connectTCP("127.0.0.1", 7373, factory)

            for _ in range(2):
                agent = reactor.connectors[-1].accept()
                agent.answer_handshake()
                call = self.successResultOf(factory.when_connected()).call("members")
                log.events.clear()
                agent.lose()
                self.failureResultOf(call, ConnectionLost)
                self.assertIn("Forgetful.connectionLost() has to call its base class", log.texts)
                reactor.advance(1)
