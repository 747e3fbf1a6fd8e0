"""With several hosts, ``tags``, ``leave`` and most joins reach only the first one."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import MEMBERS, Endpoint, body_of
from tests.helpers.loop_cases import case
from txserf import (
    AuthenticationError,
    Client,
    Closed,
    ConnectError,
    ConnectionLost,
    Host,
    RequestTimeout,
    Router,
    Serf,
)
from txserf._core.rpc import commands
from txserf.embedded import EmbeddedCluster


class FirstHostTests(SynchronousTestCase):
    """A `Serf` and a `Client` are both connected to the second host."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.first = Endpoint(name="first", clock=self.clock)
        self.second = Endpoint(name="second", clock=self.clock)
        self.serf = Serf([self.first, self.second], reactor=self.clock)
        self.client = Client([self.first, self.second], reactor=self.clock)
        for connect in (self.serf.startService, self.client.connect):
            connect()
            self.first.refuse()
            self.second.accept_and_handshake()

        self.changes: list[tuple[str, Callable[[], Deferred[Any]]]] = [
            ("tags", lambda: self.serf.set_tags({"drain": "yes"})),
            ("join", lambda: self.serf.join(["c"])),
            ("leave", self.serf.leave),
            ("tags", lambda: self.client.tags(Tags={"drain": "yes"}).request()),
            ("leave", lambda: self.client.leave().request()),
        ]

    def assert_second_is_untouched(self) -> None:
        self.assertEqual(self.second.attempts, 2)
        self.assertEqual((self.serf.connections, self.client.factory.connections), (1, 1))

    def test_a_change_reaches_the_first_host_without_moving_the_connection(self) -> None:
        for index, (command, change) in enumerate(self.changes):
            with case(index):
                result = change()
                agent = self.first.accept_and_handshake()
                body = {"Num": 1} if command == "join" else None
                agent.reply(agent.expect_request(command).seq, body)
                self.successResultOf(result)
                agent.finish_closing()
        self.assert_second_is_untouched()

    def test_a_chain_without_tags_or_leave_sends_its_join_to_the_connected_agent(self) -> None:
        result = self.client.members().join(Existing=["c"]).request()
        shared = self.second.agents[1]
        shared.reply(shared.expect_request("members").seq, MEMBERS)
        agent = self.second.accept_and_handshake()
        agent.reply(agent.expect_request("join").seq, {"Num": 1})
        self.assertTrue(self.successResultOf(result).is_success)
        self.assertEqual(self.first.waiting, 0)

    def test_such_a_join_follows_a_failover(self) -> None:
        client = Client([self.first, self.second], auto_reconnect=True, reactor=self.clock)
        client.connect().factory.jitter = 0
        lost = self.first.accept_and_handshake()
        result = client.members().join(Existing=["c"]).request()
        lost.lose()

        shared = self.second.accept_and_handshake()
        shared.reply(shared.expect_request("members").seq, MEMBERS)
        agent = self.second.accept_and_handshake()
        agent.reply(agent.expect_request("join").seq, {"Num": 1})
        self.assertTrue(self.successResultOf(result).is_success)

    def test_the_joins_of_one_chain_do_not_reach_two_agents(self) -> None:
        client = Client([self.first, self.second], auto_reconnect=True, reactor=self.clock)
        client.connect().factory.jitter = 0
        self.first.refuse()
        lost = self.second.accept_and_handshake()
        result = client.join(Existing=["c"]).members().join(Existing=["d"]).request()
        agent = self.second.accept_and_handshake()
        agent.reply(agent.expect_request("join").seq, {"Num": 1})
        lost.lose()

        shared = self.first.accept_and_handshake()
        shared.reply(shared.expect_request("members").seq, MEMBERS)
        error = self.failureResultOf(result, ConnectionLost).value
        self.assertIn("join: not sent, because txserf has switched from second", str(error))

    def test_a_join_stays_with_the_tags_or_the_leave_of_its_chain(self) -> None:
        for queue_change in (self.client.tags, self.client.leave):
            with case(queue_change.__name__):
                self.client.join(Existing=["c"])
                result = queue_change().request()
                self.first.refuse()
                error = self.failureResultOf(result, ConnectError).value
                self.assertIn("join: not sent, because it goes only to the first host", str(error))
        self.assert_second_is_untouched()

    def test_the_error_names_a_first_host_that_is_down(self) -> None:
        for index, (command, change) in enumerate(self.changes):
            with case(index):
                result = change()
                self.first.refuse()
                self.assertEqual(
                    str(self.failureResultOf(result, ConnectError).value),
                    f"{command}: not sent, because it goes only to the first host: "
                    "first: connection refused",
                )
        self.assert_second_is_untouched()

    def test_the_error_names_a_first_host_that_is_frozen(self) -> None:
        results: list[Deferred[Any]] = [
            self.serf.set_tags({"a": "b"}, timeout=1),
            self.client.leave().request(timeout=1),
        ]
        self.first.accept()
        self.first.accept_and_handshake()
        self.clock.advance(1)
        for result in results:
            error = self.failureResultOf(result, RequestTimeout).value
            self.assertIn("(it goes only to first)", str(error))

    def test_a_missing_key_of_the_first_host_is_reported(self) -> None:
        result = self.serf.leave()
        agent = self.first.accept_and_handshake()
        agent.reply(agent.expect_request("leave").seq, error=commands.AUTHENTICATION_REQUIRED)
        agent.finish_closing()
        self.assertIn("first", str(self.failureResultOf(result, AuthenticationError).value))

    def test_a_change_survives_the_loss_of_the_second_host(self) -> None:
        result = self.serf.set_tags({"a": "b"})
        agent = self.first.accept()
        self.second.agents[0].lose()
        agent.answer_handshake()
        agent.reply(agent.expect_request("tags").seq)
        self.successResultOf(result)

    def test_an_advertisement_is_not_merged_with_a_change_of_the_first_host(self) -> None:
        self.serf.set_tags({"earlier": "yes"})
        self.serf.set_tags({"drain": "yes"})
        self.serf.advertise({"role": "web"}, any_node=True)
        self.serf.set_tags({"later": "yes"})
        expected = [
            (self.first, "earlier"),
            (self.first, "drain"),
            (self.second, "role"),
            (self.first, "later"),
        ]
        for host, tag in expected:
            agent = host.accept_and_handshake()
            if host is self.second:
                agent.reply(agent.expect_request("stats").seq, {})
            request = agent.expect_request("tags")
            self.assertEqual(list(body_of(request)["Tags"]), [tag])
            agent.reply(request.seq)
            agent.finish_closing()

    def test_closing_ends_the_attempt_to_reach_the_first_host(self) -> None:
        results: list[Deferred[Any]] = [self.serf.leave(), self.client.leave().request()]
        self.serf.close()
        self.client.close()
        for agent in self.second.agents:
            agent.finish_closing()
        for result in results:
            self.failureResultOf(result, Closed)
        self.assertEqual((self.first.waiting, self.clock.getDelayedCalls()), (0, []))


class RouterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1)
        self.endpoints: list[Any] = list(self.cluster.endpoints())
        for endpoint in self.endpoints:
            endpoint.is_embedded = False
        self.serf = Serf([Host(endpoint=each) for each in self.endpoints], reactor=self.clock)
        router = Router()
        router.query("drain")(lambda event: None)
        self.service = router.bind(self.serf, any_node=True)
        self.service.startService()
        self.cluster.settle(self.clock)

    def fail_over(self) -> None:
        self.cluster.fail("n1")
        self.cluster.settle(self.clock)
        self.cluster.restart("n1")
        self.cluster.settle(self.clock)

    def drain(self) -> Deferred[None]:
        result = self.serf.set_tags({"drain": "yes"})
        self.cluster.settle(self.clock)
        return result

    def drained_nodes(self) -> list[str]:
        return [name for name, agent in self.cluster.agents.items() if "drain" in agent.tags]

    def test_a_change_works_while_the_router_is_on_the_first_host(self) -> None:
        self.successResultOf(self.drain())
        self.assertEqual(self.drained_nodes(), ["n1"])

    def test_a_change_fails_until_a_router_on_another_host_has_stopped(self) -> None:
        self.fail_over()
        error = self.failureResultOf(self.drain(), ConnectionLost).value
        self.assertIn("only to the first host, n1 (embedded), while a router", str(error))
        self.assertEqual(self.drained_nodes(), [])

        self.service.stopService()
        self.successResultOf(self.drain())
        self.assertEqual(self.drained_nodes(), ["n1"])

    def test_with_embedded_hosts_a_change_goes_to_the_connected_one(self) -> None:
        for endpoint in self.endpoints:
            endpoint.is_embedded = True
        self.fail_over()
        self.successResultOf(self.drain())
        self.assertEqual(self.drained_nodes(), ["n2"])
