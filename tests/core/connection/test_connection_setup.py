"""``connectionReady`` sets a connection up, and a connection whose setup fails is dropped."""

import math
from collections.abc import Callable
from typing import Any
from unittest import mock

from twisted.application.internet import ClientService
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import connectProtocol
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure
from twisted.web.client import Agent

from tests.core.connection.factory_case import FactoryCase
from tests.helpers.fakes import Endpoint, FakeAgent, Reactor, user_event
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf import (
    AuthenticationError,
    Closed,
    ConnectError,
    SerfClientFactory,
    SerfProtocol,
    constant,
)
from txserf._core.rpc.commands import AUTHENTICATION_REQUIRED

Hook = Callable[[Any], object]


def protocol_with(hook: Hook) -> type[SerfProtocol]:
    return type("Printer", (SerfProtocol,), {"connectionReady": hook})


async def subscribe(protocol: SerfProtocol) -> None:
    await protocol.stream("user", on_record=print)


async def return_subscription(protocol: SerfProtocol) -> object:
    return protocol.stream("user", on_record=print)


SUBSCRIPTIONS: dict[str, Hook] = {
    "a coroutine": subscribe,
    "a Deferred": lambda protocol: protocol.stream("user", on_record=print),
    "a coroutine that returns a Deferred": return_subscription,
}


def request_a_page(protocol: SerfProtocol) -> object:
    server = Endpoint()
    client = Agent.usingEndpointFactory(Clock(), mock.Mock(endpointForURI=lambda uri: server))
    response = client.request(b"GET", b"http://config/")
    server.accept()
    return response


def raise_key_error(protocol: SerfProtocol) -> None:
    raise KeyError("s3cret")


class SetupCase(FactoryCase):
    def setUp(self) -> None:
        super().setUp()
        self.log = Log(self)

    def start_with(self, hook: Hook, hosts: Any = None, **settings: Any) -> SerfClientFactory:
        factory = self.make_factory(hosts, **settings)
        factory.protocol = protocol_with(hook)
        factory.start()
        return factory

    def fail_setup(self, host: Endpoint) -> None:
        """Let `raise_key_error` run on this host."""
        host.accept_and_handshake().finish_closing()
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)


class ReadyTests(SetupCase):
    def test_the_hook_runs_only_after_a_successful_handshake(self) -> None:
        hosts = []
        self.start_with(lambda protocol: hosts.append(protocol.host), self.hosts_with_key())
        self.refuse_key(self.a)
        agent = self.b.accept()
        self.assertEqual(hosts, [])

        agent.answer_handshake()
        self.assertEqual(hosts, ["b"])

    def test_the_factory_offers_the_protocol_only_when_the_hook_has_finished(self) -> None:
        for kind, hook in SUBSCRIPTIONS.items():
            with case(kind):
                factory = self.start_with(hook, [self.a])
                connected = factory.when_connected()
                agent = self.a.accept_and_handshake()
                self.assertNoResult(connected)
                self.assertIsNone(factory.open_connection)

                agent.reply(agent.expect_request("stream").seq)
                self.assertIs(self.successResultOf(connected), factory.open_connection)

    def test_a_stream_delivers_its_records_during_the_setup(self) -> None:
        first_record: Deferred[Any] = Deferred()

        async def wait_for_an_event(protocol: SerfProtocol) -> None:
            await protocol.stream("user", on_record=first_record.callback)
            await first_record

        factory = self.start_with(wait_for_an_event)
        agent = self.a.accept_and_handshake()
        seq = agent.expect_request("stream").seq
        agent.reply(seq)
        agent.reply(seq, user_event())
        self.assertIsNotNone(factory.open_connection)

    def test_the_hook_can_tell_the_first_connection_by_the_count_of_the_factory(self) -> None:
        counts = []
        self.start_with(lambda protocol: counts.append(protocol.factory.connections))
        self.a.accept_and_handshake().lose()
        self.b.accept_and_handshake()
        self.assertEqual(counts, [0, 1])

    def test_the_hook_of_the_base_class_can_be_awaited(self) -> None:
        async def await_base(protocol: SerfProtocol) -> None:
            await SerfProtocol.connectionReady(protocol)

        factory = self.start_with(await_base)
        self.a.accept_and_handshake()
        self.assertIsNotNone(factory.open_connection)

    def test_a_ready_connection_has_no_time_limit(self) -> None:
        self.start_with(lambda protocol: None, heartbeat=math.inf)
        self.a.accept_and_handshake()
        self.assertEqual(self.clock.getDelayedCalls(), [])


class FailureTests(SetupCase):
    def test_an_error_is_logged_immediately_and_the_next_host_is_tried(self) -> None:
        connected = self.start_with(raise_key_error).when_connected()
        agent = self.a.accept_and_handshake()
        self.assertEqual(self.log.texts, ["Printer.connectionReady() failed for a"])
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

        agent.finish_closing()
        self.assertNoResult(connected)
        self.assertEqual(self.attempts, [1, 1, 0])

    def test_a_hook_that_returns_a_failure_drops_the_connection(self) -> None:
        connected = self.start_with(lambda protocol: Failure(KeyError())).when_connected()
        self.assertTrue(self.a.accept_and_handshake().closed_by_client)
        self.assertNoResult(connected)
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

    def test_a_hook_with_a_bare_yield_drops_the_connection(self) -> None:
        def subscribe_with_yield(protocol: SerfProtocol) -> Any:
            yield protocol.stream("user", on_record=print)

        self.start_with(subscribe_with_yield)
        self.assertTrue(self.a.accept_and_handshake().closed_by_client)
        (failure,) = self.flushLoggedErrors(TypeError)
        self.assertIn("inlineCallbacks", failure.getErrorMessage())

    def test_a_refused_subscription_drops_the_connection(self) -> None:
        for kind, hook in SUBSCRIPTIONS.items():
            with case(kind):
                self.start_with(hook, [self.a])
                agent = self.a.accept_and_handshake()
                agent.reply(agent.expect_request("stream").seq, error="Invalid event filter")
                self.assertTrue(agent.closed_by_client)
                (failure,) = self.flushLoggedErrors()
                self.assertIn("Invalid event filter", failure.getErrorMessage())

    def test_only_a_round_with_a_failed_setup_is_followed_by_ten_seconds(self) -> None:
        self.start_with(raise_key_error)
        for _ in range(2):
            self.fail_setup(self.a)
            self.fail_round()
            self.assertEqual(self.next_delay(), 10)
            self.clock.advance(10)

        self.fail_round()
        self.assertLessEqual(self.next_delay(), 1)

    def test_a_silent_host_does_not_shorten_the_ten_seconds(self) -> None:
        self.start_with(raise_key_error, [self.a, self.b])
        self.clock.pump([1.25, 0])
        self.fail_setup(self.b)
        self.assertEqual(self.next_delay(), 10)

    def test_a_connection_lost_without_super_does_not_shorten_the_ten_seconds(self) -> None:
        factory = self.start_with(raise_key_error, [self.a])
        self.patch(factory.protocol, "connectionLost", lambda protocol, reason: None)
        self.fail_setup(self.a)
        self.assertEqual(self.next_delay(), 10)

    def test_a_factory_that_retries_later_does_not_shorten_the_ten_seconds(self) -> None:
        factory = self.start_with(raise_key_error, [self.a])

        def retry_later(connector: Any, reason: Any) -> None:
            self.clock.callLater(0.1, factory.retry, connector)

        self.patch(factory, "clientConnectionLost", retry_later)
        self.fail_setup(self.a)
        self.clock.advance(0.1)
        self.assertEqual(self.next_delay(), 10)

    def test_max_retries_ends_the_attempts_with_an_error_that_names_the_hook(self) -> None:
        factory = self.start_with(raise_key_error, [self.a])
        factory.maxRetries = 1
        connected = factory.when_connected()
        self.fail_setup(self.a)
        self.clock.advance(10)
        self.fail_setup(self.a)

        error = self.error_of(connected, ConnectError)
        expected = "cannot connect to a: Printer.connectionReady() raised KeyError"
        self.assertEqual(str(error), expected)

    def test_a_hook_that_never_returns_is_logged_and_its_connection_dropped(self) -> None:
        self.patch(constant, "HANDLER_TIMEOUT", 20)
        self.start_with(lambda protocol: protocol.factory.when_connected(), [self.a])
        self.a.refuse()  # the factory itself logs only the first cause of an outage
        self.clock.advance(1)
        agent = self.a.accept_and_handshake()
        self.log.events.clear()
        self.clock.advance(20)
        agent.finish_closing()

        (text,) = self.log.texts
        self.assertIn("Printer.connectionReady() did not return within 20 s", text)
        self.assertEqual(self.next_delay(), 10)

    def test_the_time_limit_can_be_turned_off(self) -> None:
        self.patch(constant, "HANDLER_TIMEOUT", math.inf)
        self.start_with(lambda protocol: Deferred(), heartbeat=math.inf)
        self.a.accept_and_handshake()
        self.assertEqual(self.clock.getDelayedCalls(), [])


class InterruptionTests(SetupCase):
    def test_a_loss_ends_the_hook_with_a_warning_and_leaves_no_timer(self) -> None:
        hooks: dict[str, Hook] = {
            "a call": subscribe,
            "a timer": lambda protocol: deferLater(self.clock, 30),
            "an HTTP request": request_a_page,
            "its own cleanup": lambda protocol: Deferred().addErrback(lambda _: Deferred()),
            "several calls": lambda protocol: gatherResults([protocol.stats()], consumeErrors=True),
        }
        for waits_for, hook in hooks.items():
            with case(waits_for):
                self.log.events.clear()
                agent = FakeAgent(protocol_with(hook)(reactor=self.clock))
                agent.answer_handshake()
                agent.lose()

                (text,) = self.log.texts
                self.assertIn("Printer.connectionReady() was interrupted: lost the", text)
                self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_loss_after_the_setup_is_not_an_interruption(self) -> None:
        self.start_with(lambda protocol: None)
        self.a.accept_and_handshake().lose()
        self.assertNotIn("connectionReady", self.log.everything)

    def test_disconnect_cancels_the_hook_in_silence(self) -> None:
        factory = self.start_with(lambda protocol: deferLater(self.clock, 30))
        connected = factory.when_connected()
        agent = self.a.accept_and_handshake()
        factory.disconnect()
        agent.finish_closing()

        self.error_of(connected, Closed)
        self.assertEqual(self.log.texts, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_the_end_of_the_reactor_cancels_the_hook_in_silence(self) -> None:
        reactor: Any = self.clock
        reactor.running = True
        self.start_with(lambda protocol: deferLater(self.clock, 30))
        agent = self.a.accept_and_handshake()
        reactor.running = False
        agent.lose()

        self.assertEqual(self.log.texts, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_mistake_in_the_cleanup_of_the_hook_is_logged(self) -> None:
        self.start_with(lambda protocol: protocol.stats().addErrback(raise_key_error))
        self.a.accept_and_handshake().lose()
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

    def test_a_frozen_agent_is_noticed_during_the_setup(self) -> None:
        self.start_with(subscribe)
        agent = self.a.accept_and_handshake()
        self.clock.pump([3, 5, 0])
        agent.finish_closing()
        self.assertEqual(self.attempts, [1, 1, 0])

    def test_one_loss_in_every_outage_does_not_delay_the_reconnect(self) -> None:
        self.start_with(subscribe, [self.a])
        for _ in range(2):
            self.a.accept_and_handshake().lose()
            self.assertLessEqual(self.next_delay(), 1)

            self.clock.advance(1)
            agent = self.a.accept_and_handshake()
            agent.reply(agent.expect_request("stream").seq)
            agent.lose()

    def test_a_hook_that_keeps_ending_its_connection_is_repeated_after_ten_seconds(self) -> None:
        hooks: dict[str, Hook] = {
            "the agent closes": lambda protocol: protocol.members(Name="*"),
            "the hook closes": lambda protocol: protocol.close(),
        }
        for who, hook in hooks.items():
            with case(who):
                factory = self.start_with(hook, [self.a])
                self.a.accept_and_handshake().lose()
                self.clock.advance(1)
                self.a.accept_and_handshake().lose()
                self.assertEqual(self.next_delay(), 10)

                self.clock.advance(10)
                self.a.refuse()
                self.assertLessEqual(self.next_delay(), 1)
                factory.disconnect()


class MissingKeyTests(SetupCase):
    """The agent accepts the handshake without an RPC key, and refuses the first command."""

    def require_key(self, agent: FakeAgent) -> None:
        agent.answer_handshake()
        agent.reply(agent.expect_request("stream").seq, error=AUTHENTICATION_REQUIRED)
        agent.finish_closing()
        self.assertIn("requires an RPC key", "".join(self.log.texts))

    def test_start_reports_it(self) -> None:
        connected = self.start_with(subscribe, [self.a]).when_connected()
        self.require_key(self.a.accept())
        self.error_of(connected, AuthenticationError)

    def test_connect_tcp_reports_it(self) -> None:
        factory = self.make_factory([self.a])
        factory.protocol = protocol_with(subscribe)
        connected = factory.when_connected()
        self.require_key(Reactor().connectTCP("127.0.0.1", 7373, factory).accept())
        self.error_of(connected, AuthenticationError)

    def test_a_client_service_reports_it_once(self) -> None:
        factory = self.make_factory()
        factory.protocol = protocol_with(subscribe)
        connected = factory.when_connected()
        ClientService(self.a, factory, clock=self.clock).startService()
        self.require_key(self.a.accept())
        self.error_of(connected, AuthenticationError)
        self.assertEqual(len([text for text in self.log.texts if "an RPC key" in text]), 1)

    def test_connect_protocol_reports_it(self) -> None:
        connectProtocol(self.a, protocol_with(subscribe)(reactor=self.clock))
        self.require_key(self.a.accept())
