"""Subclasses see the same calls as those of Twisted's own ``ReconnectingClientFactory``."""

import inspect
import itertools
import math
import os
from collections.abc import Callable
from typing import Any
from unittest import mock

from twisted.application.internet import ClientService
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import ClientFactory, Protocol, ReconnectingClientFactory
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import formatEvent, globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import FakeAgent, Reactor
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf import (
    AuthenticationError,
    Closed,
    ConnectionLost,
    Host,
    SerfClientFactory,
    SerfProtocol,
)
from txserf._core.connection import connector as failover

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
    "stop and reset": lambda factory, connector, base: (
        factory.stopTrying(),
        factory.resetDelay(),
        base(),
    ),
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
            self.connected = False  # a common idiom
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
            seen.append(("has a transport", connector.transport is not None))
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


class HookTests(SynchronousTestCase):
    def record(
        self, factory: Any, way: str, retries: int | None, outcomes: list[str]
    ) -> list[object]:
        """Connect a recording factory in this way, and return the calls that it has seen."""
        reactor = Reactor()
        self.patch(failover, "reactor_or_global", lambda _: reactor)
        factory.clock = reactor
        factory.maxRetries = retries
        if way == "start":
            factory.start()
        else:
            reactor.connectTCP("127.0.0.1", 7400, factory)
        play(factory, reactor, outcomes)
        return list(factory.seen)

    def assertSeesTheCallsOfTwisted(self, way: str, hosts: str) -> None:
        self.patch(os, "environ", {"SERF_RPC_AUTH": "k", "SERF_RPC_ADDR": hosts})
        cases = itertools.product(REACTIONS, (True, False), (None, 0, 2), (OUTCOMES, OUTCOMES[2:]))
        for values in cases:
            with case(*values):
                reaction, calls_super, retries, outcomes = values
                react = REACTIONS[reaction]
                ours = make_factory((SerfClientFactory, SerfProtocol), react, calls_super)
                theirs = make_factory((ReconnectingClientFactory, Protocol), react, calls_super)
                self.assertEqual(
                    self.record(ours, way, retries, outcomes),
                    self.record(theirs, "connectTCP", retries, outcomes),
                )

    def test_with_start_a_subclass_sees_the_calls_of_twisted(self) -> None:
        self.assertSeesTheCallsOfTwisted("start", hosts="127.0.0.1:7400")

    def test_with_connect_tcp_a_subclass_sees_the_calls_of_twisted(self) -> None:
        self.assertSeesTheCallsOfTwisted("connectTCP", hosts="127.0.0.2")

    def test_hooks_can_be_assigned_to_an_instance(self) -> None:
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
        self.assertEqual(factory.connections, 2)

    def test_a_reused_protocol_is_refused_with_an_error_in_the_log(self) -> None:
        log = Log(self)
        reactor = Reactor()
        protocol = SerfProtocol()
        factory: Any = SerfClientFactory("127.0.0.1", reactor=reactor)
        factory.buildProtocol = lambda addr: protocol
        factory.start()
        agent = reactor.connectors[-1].accept()
        agent.answer_handshake()
        agent.lose()
        reactor.advance(1)

        self.assertTrue(reactor.connectors[-1].accept().closed_by_client)
        advice = "every connection needs a new SerfProtocol; create it in buildProtocol()"
        self.assertIn(advice, log.texts)
        self.assertEqual(factory.connections, 1)

    def test_a_hook_can_be_mocked_in_the_class(self) -> None:
        factory = SerfClientFactory()
        with mock.patch.object(SerfClientFactory, "startedConnecting") as hook:
            connector = Reactor().connectTCP("127.0.0.1", 7400, factory)
        hook.assert_called_once_with(connector)

    def test_the_test_doubles_of_twisted_and_python_work(self) -> None:
        reactor = MemoryReactorClock()
        factory = SerfClientFactory(reactor=reactor)
        reactor.connectTCP("127.0.0.1", 7400, factory)
        factory.stopTrying()
        self.failureResultOf(factory.when_connected(), Closed)

        transport = mock.Mock()
        SerfProtocol(reactor=reactor).makeConnection(transport)
        self.assertIn(b"handshake", transport.write.call_args.args[0])

    def test_with_a_memory_reactor_a_call_of_client_connection_lost_schedules_a_retry(self) -> None:
        reactor = MemoryReactorClock()
        factory = SerfClientFactory(reactor=reactor)
        connector = reactor.connectTCP("127.0.0.1", 7400, factory)
        factory.clientConnectionLost(connector, Failure(ConnectionDone()))
        self.assertEqual(len(reactor.getDelayedCalls()), 1)

    def test_the_factory_of_a_protocol_can_be_a_mock(self) -> None:
        for factory in (mock.Mock(), mock.Mock(spec=SerfClientFactory)):
            with case(factory):
                protocol = SerfProtocol(reactor=Reactor())
                protocol.factory = factory
                FakeAgent(protocol).answer_handshake()
                self.assertTrue(protocol.is_open)

    def test_an_error_in_the_factory_is_logged_and_does_not_prevent_the_heartbeat(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor, heartbeat=2.0)

        def exit_when_connected(event: Any) -> None:
            if formatEvent(event).startswith("connected to"):
                raise SystemExit

        observer: Any = exit_when_connected
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        agent = reactor.connectTCP("127.0.0.1", 7400, factory).accept()
        agent.answer_handshake()
        self.assertEqual(len(self.flushLoggedErrors(SystemExit)), 1)

        reactor.advance(2.0)
        agent.expect_request("stop")

    def test_a_factory_may_have_its_own_methods_for_its_protocols(self) -> None:
        names = ["_protocol_connected", "_protocol_opened", "_protocol_closed"]
        calls: list[object] = []
        methods = dict.fromkeys(names, lambda *arguments: calls.append(arguments))
        for base in (ClientFactory, SerfClientFactory):
            with case(base):
                protocol = SerfProtocol(reactor=Reactor())
                protocol.factory = type("Factory", (base,), methods)()
                agent = FakeAgent(protocol)
                agent.answer_handshake()
                self.assertTrue(protocol.is_open)

                agent.lose()
                self.assertEqual(calls, [])

    def test_a_refused_key_is_reported_although_no_hook_retries(self) -> None:
        reactor = Reactor()
        factory: Any = SerfClientFactory(auth_key="wrong", reactor=reactor)
        factory.clientConnectionLost = lambda connector, reason: None
        agent = reactor.connectTCP("127.0.0.1", 7400, factory).accept()
        connected = factory.when_connected()
        agent.answer_handshake("Invalid authentication token")
        agent.finish_closing()
        self.failureResultOf(connected, AuthenticationError)

    def test_a_hook_that_only_calls_retry_still_backs_off(self) -> None:
        reactor = Reactor()
        factory: Any = SerfClientFactory("127.0.0.1", reactor=reactor)
        factory.clientConnectionFailed = lambda connector, reason: factory.retry(connector)
        factory.start()
        reactor.connectors[-1].accept().lose()
        reactor.advance(1)
        reactor.connectors[-1].refuse()
        reactor.advance(0)
        self.assertEqual(len(reactor.connectors), 2)

    def test_a_hook_that_retries_later_does_not_give_up_after_healthy_connections(self) -> None:
        reactor = Reactor()

        class Late(SerfClientFactory):
            maxRetries = 3

            def clientConnectionLost(self, connector: Any, reason: Any) -> None:
                reactor.callLater(0.1, super().clientConnectionLost, connector, reason)

        factory = Late("127.0.0.1:7373", reactor=reactor)
        factory.start()
        for _ in range(8):
            agent = reactor.connectors[-1].accept()
            agent.answer_handshake()
            reactor.advance(2)
            agent.lose()
            reactor.pump([0.1, 2])
            self.assertEqual(repr(factory), "<Late: 127.0.0.1:7373, trying>")
        self.assertEqual(factory.connections, 8)

    def test_disconnect_fails_the_waiters_although_a_hook_has_raised(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor)
        self.patch(factory, "clientConnectionLost", mock.Mock(side_effect=ZeroDivisionError))
        agent = reactor.connectTCP("127.0.0.1", 7400, factory).accept()
        agent.answer_handshake()
        self.assertRaises(ZeroDivisionError, agent.lose)

        connected = factory.when_connected()
        factory.disconnect()
        self.failureResultOf(connected, Closed)
        self.failureResultOf(factory.when_connected(), Closed)

    def test_build_protocol_reads_the_key_of_the_new_host_after_a_change_of_hosts(self) -> None:
        reactor = Reactor()
        factory: Any = SerfClientFactory("10.0.0.1", auth_key="old", reactor=reactor)
        factory.protocol = lambda: SerfProtocol(auth_key=factory.auth_key)
        TCP4ClientEndpoint(reactor, "10.0.0.1", 7373).connect(factory)
        agent = reactor.connectors[-1].accept()
        agent.answer_handshake()
        agent.lose()

        factory.hosts = (Host("10.0.0.2", auth_key="new"),)
        TCP4ClientEndpoint(reactor, "10.0.0.2", 7373).connect(factory)
        _, auth = reactor.connectors[-1].accept().answer_handshake()
        self.assertEqual(auth.body, {"AuthKey": "new"})

    def test_the_connected_host_is_not_that_of_a_later_connector(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor)
        agent = reactor.connectTCP("127.0.0.1", 7400, factory).accept()
        reactor.connectTCP("127.0.0.1", 7401, factory).accept()
        agent.answer_handshake()

        assert factory.connected_host is not None
        self.assertEqual(factory.connected_host.port, 7400)

    def test_a_connection_becomes_ready_although_a_second_connector_is_refused(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor)
        connected = factory.when_connected()
        first = reactor.connectTCP("127.0.0.1", 7400, factory)
        second = reactor.connectTCP("127.0.0.1", 7401, factory)
        agent = first.accept()
        second.refuse()
        agent.answer_handshake()

        self.assertIs(self.successResultOf(connected), agent.protocol)
        self.assertIs(factory.open_connection, agent.protocol)

    def test_a_factory_keeps_only_one_of_several_connectors(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor)
        first = reactor.connectTCP("127.0.0.1", 7400, factory)
        second = reactor.connectTCP("127.0.0.1", 7401, factory)
        for _ in range(3):
            for connector in (first, second):
                if connector.state == "connecting":
                    connector.refuse()
            reactor.advance(5)
        self.assertEqual((first.attempts, second.attempts), (1, 4))

        factory.stopTrying()
        self.assertEqual(reactor.getDelayedCalls(), [])


class AttributeTests(SynchronousTestCase):
    def connect(self, factory_class: type[SerfClientFactory], **settings: Any) -> FakeAgent:
        self.reactor = Reactor()
        factory = factory_class(reactor=self.reactor, **settings)
        agent = self.reactor.connectTCP("127.0.0.1", 7400, factory).accept()
        agent.answer_handshake()
        return agent

    def test_subclasses_may_use_common_names_for_their_own_purposes(self) -> None:
        names = "send stop check calls time abort opened connection summary probe".split()
        names += ["members", "tags", "stats", "stream"]
        names += ["_heartbeat", "_timer", "_clock", "_abort", "_state"]
        own = dict.fromkeys(names, "mine")
        protocol_class = type("OwnProtocol", (SerfProtocol,), own)
        agent = self.connect(
            type("OwnFactory", (SerfClientFactory,), own | {"protocol": protocol_class})
        )
        protocol: Any = agent.protocol
        self.reactor.advance(30)
        agent.expect_request("stop")  # the heartbeat
        agent.send(b"\xc1")  # not MessagePack, so the protocol aborts
        agent.finish_closing()

        for name in names:
            self.assertEqual(getattr(protocol, name), "mine", name)
            self.assertEqual(getattr(protocol.factory, name), "mine", name)

    def test_a_subclass_may_call_start_from_its_own_connect_method(self) -> None:
        class Mine(SerfClientFactory):
            def _connect(self) -> None:
                self.start()

        reactor = Reactor()
        Mine("127.0.0.1", reactor=reactor)._connect()
        self.assertEqual(len(reactor.connectors), 1)

    def test_the_repr_of_a_factory_names_the_subclass(self) -> None:
        class Mine(SerfClientFactory):
            pass

        self.assertEqual(repr(Mine("127.0.0.1:7400")), "<Mine: 127.0.0.1:7400, not trying>")

    def test_the_counters_cannot_be_overwritten_by_accident(self) -> None:
        for name in ("connections", "failovers"):
            with case(name):
                self.assertRaises(AttributeError, setattr, SerfClientFactory(), name, [])

    def test_settings_in_the_body_of_a_factory_count_unless_there_is_an_argument(self) -> None:
        class Watchful(SerfClientFactory):
            heartbeat = 2.0
            connect_timeout = 1.0

        agent = self.connect(Watchful)
        self.reactor.pump([2.0, 1.0, 0])
        self.assertTrue(agent.closed_by_client)

        agent = self.connect(Watchful, heartbeat=math.inf)
        self.reactor.advance(1000)
        self.assertEqual(agent.read_requests(), [])


class Forgetful(SerfProtocol):
    def connectionLost(self, reason: Any = None) -> None:
        pass


class MissingSuperTests(SynchronousTestCase):
    MESSAGE = "Forgetful.connectionLost() has to call its base class"

    def test_a_missing_call_of_init_is_an_error_before_anything_is_sent(self) -> None:
        class Factory(SerfClientFactory):
            def __init__(self) -> None:
                pass

        class Client(SerfProtocol):
            def __init__(self) -> None:
                pass

        for connect in (
            lambda: Factory().start(),
            lambda: Reactor().connectTCP("127.0.0.1", 7400, Factory()),
            lambda: FakeAgent(Client()),
        ):
            with case(inspect.getsource(connect)):
                error = self.assertRaises(TypeError, connect)
                self.assertIn("__init__() has to call its base class", str(error))

    def test_a_missing_call_of_connection_lost_is_logged_and_nothing_hangs(self) -> None:
        log = Log(self)
        for way in ("start", "connectTCP"):
            with case(way):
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
                    self.assertIn(self.MESSAGE, log.texts, way)
                    reactor.advance(1)

    def test_under_a_client_service_nothing_hangs_without_a_call_of_connection_lost(self) -> None:
        reactor = Reactor()
        factory = SerfClientFactory(reactor=reactor)
        factory.protocol = Forgetful
        endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", 7373)
        ClientService(endpoint, factory, clock=reactor).startService()
        agent = reactor.connectors[-1].accept()
        agent.answer_handshake()
        protocol = self.successResultOf(factory.when_connected())
        call, closed = protocol.members(), protocol.when_closed()

        agent.lose()
        self.failureResultOf(call, ConnectionLost)
        self.assertIsInstance(self.successResultOf(closed), ConnectionLost)


class StartFactoryTests(SynchronousTestCase):
    def test_it_can_stop_the_attempt(self) -> None:
        class Stopping(SerfClientFactory):
            def startFactory(self) -> None:
                self.stopTrying()

        reactor = MemoryReactorClock()
        factory = Stopping("127.0.0.1", reactor=reactor)
        factory.start()

        self.failureResultOf(factory.when_connected(), Closed)
        self.assertEqual(reactor.tcpClients, [])
        self.assertEqual(reactor.getDelayedCalls(), [])
        self.assertEqual(factory.numPorts, 0)
