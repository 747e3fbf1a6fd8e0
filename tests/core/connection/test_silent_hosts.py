"""Hosts that neither answer nor refuse, and hosts that are only slow."""

import math
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.python.components import proxyForInterface

from tests.core.connection.factory_case import FactoryCase
from tests.helpers.fakes import Endpoint, Reactor
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf._core.connection.factory import SerfClientFactory
from txserf._core.serf.serf import Serf
from txserf.errors import AuthenticationError, ConnectError, RequestTimeout


class QuickRoundTests(FactoryCase):
    def start_without_retries(self, hosts: Any = None) -> SerfClientFactory:
        factory = self.make_factory(hosts)
        factory.maxRetries = 0
        factory.start()
        return factory

    def assert_next_attempt(self, host: Endpoint, *, after: float) -> None:
        self.clock.advance(after - 0.125)
        self.assertEqual(host.waiting, 0)
        self.clock.advance(0.125)
        self.assertEqual(host.waiting, 1)

    def test_the_first_round_is_quick_except_for_its_last_host(self) -> None:
        self.start_factory(connect_timeout=8)
        for host, seconds in ((self.b, 2), (self.c, 2), (self.a, 8), (self.b, 8), (self.c, 8)):
            self.assert_next_attempt(host, after=seconds)

    def test_the_first_round_after_a_loss_is_quick_again(self) -> None:
        self.start_factory()
        self.clock.pump([1.25, 1.25, 5])
        self.a.accept_and_handshake().lose()
        self.assert_next_attempt(self.c, after=1.25)

    def test_a_frozen_agent_gets_the_short_time_for_the_handshake(self) -> None:
        self.start_factory()
        frozen = self.a.accept()
        self.clock.advance(1.25)
        frozen.finish_closing()
        self.assertEqual(self.b.waiting, 1)

    def test_round_trips_of_a_second_fit_into_the_short_time(self) -> None:
        factory = self.start_factory()
        self.clock.advance(1)
        agent = self.a.accept()
        self.clock.advance(1)
        agent.answer_handshake()
        self.successResultOf(factory.when_connected())

    def test_a_heartbeat_keeps_the_full_time(self) -> None:
        self.start_factory()
        agent = self.a.accept_and_handshake()
        self.clock.pump([3, 4.9])
        self.assertFalse(agent.closed_by_client)

    def test_a_slow_host_gets_the_full_time_even_without_retries(self) -> None:
        log = Log(self)
        for slow_step in ("connection", "handshake"):
            with case(slow_step):
                factory = self.start_without_retries([self.a, self.b])
                hurried = self.a.accept() if slow_step == "handshake" else None
                self.clock.advance(1.25)
                if hurried is not None:
                    hurried.finish_closing()
                self.b.refuse()

                self.clock.advance(4)
                agent = self.a.accept()
                self.clock.advance(4)
                agent.answer_handshake()
                self.successResultOf(factory.when_connected())
        self.assertNotIn("cannot connect", log.everything)

    def test_without_retries_the_full_round_is_the_last(self) -> None:
        connected = self.start_without_retries().when_connected()
        self.clock.pump([1.25] * 2 + [5] * 4)
        self.assertEqual(len(self.error_of(connected, ConnectError).failures), 3)
        self.assertEqual(self.attempts, [2, 2, 2])

    def test_a_round_without_a_timeout_is_not_repeated(self) -> None:
        connected = self.start_without_retries(self.hosts_with_key()).when_connected()
        for host in self.hosts:
            self.refuse_key(host)
        self.error_of(connected, AuthenticationError)
        self.assertEqual(self.attempts, [1, 1, 1])

    def test_a_subclass_that_connects_by_itself_also_gets_the_full_time(self) -> None:
        class Impatient(SerfClientFactory):
            def clientConnectionFailed(self, connector: Any, reason: Any) -> None:
                connector.connect()

        Impatient(self.hosts, reactor=self.clock).start()
        self.clock.pump([1.25, 1.25, 5])
        self.assert_next_attempt(self.b, after=5)


class MessageTests(FactoryCase):
    def test_a_timeout_names_the_hosts_that_were_tried(self) -> None:
        first = "cannot connect to 10.0.0.1:7373: no answer in time"
        for timeout, expected in (
            (1.0, "still connecting to 10.0.0.1:7373"),
            (2.0, f"{first}; still connecting to 10.0.0.2:7373"),
            (7.0, f"{first}; 10.0.0.2:7373: no answer in time"),
        ):
            with case(timeout):
                reactor = Reactor()
                members = Serf("10.0.0.1,10.0.0.2", reactor=reactor).members(timeout=timeout)
                reactor.pump([0.25] * int(timeout * 4))
                error = self.error_of(members, RequestTimeout)
                self.assertEqual(str(error), f"members: no answer within {timeout} s ({expected})")


class BlockedReactorTests(FactoryCase):
    """For a reactor, unlike for a `Clock`, a jump in time means that the program has blocked it."""

    def setUp(self) -> None:
        super().setUp()
        self.blocked_reactor = proxyForInterface(IReactorTime)(self.clock)
        self.factory = SerfClientFactory(self.hosts, reactor=self.blocked_reactor)
        self.factory.start()

    def test_a_program_that_blocks_its_reactor_does_not_skip_a_healthy_host(self) -> None:
        self.clock.pump([60] * 8)
        agent = self.a.accept()
        self.clock.pump([60] * 8)
        agent.answer_handshake()
        self.assertEqual(self.factory.connected_host, self.factory.hosts[0])

    def test_an_answer_that_waits_in_the_socket_is_read_first(self) -> None:
        agent = self.a.accept()
        self.clock.pump([0.125] * 9)
        self.clock.callLater(0.125, agent.answer_handshake)
        self.clock.advance(0.125)
        self.assertEqual(self.factory.connected_host, self.factory.hosts[0])

    def test_a_heartbeat_that_is_blocked_on_its_way_does_not_end_the_connection(self) -> None:
        agent = self.a.accept_and_handshake()
        self.clock.pump([60, 60])
        agent.reply(agent.expect_request("stop").seq)
        self.assertFalse(agent.closed_by_client)

    def test_a_change_of_tags_still_gets_its_dedicated_connection(self) -> None:
        serf = Serf([self.b], heartbeat=math.inf, reactor=self.blocked_reactor)
        serf.set_tags({"role": "web"}, timeout=math.inf)
        self.b.accept_and_handshake()
        self.clock.advance(60)
        self.b.accept_and_handshake().expect_request("tags")

    def test_a_silent_host_is_skipped_after_the_block(self) -> None:
        self.clock.pump([60] + [0.125] * 9)
        self.assertEqual(self.attempts, [1, 1, 0])
