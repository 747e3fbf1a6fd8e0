"""
The promises of the manual about failover, without any tuned timeout.

A paused agent is frozen, and an `Endpoint` that nobody accepts is a dead machine.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import Endpoint
from tests.helpers.loop_cases import case
from txserf import (
    AuthenticationError,
    Client,
    ClusterView,
    ConnectionLost,
    Gap,
    RequestTimeout,
    Router,
    Serf,
    SerfClientFactory,
    SerfProtocol,
    UserEvent,
)
from txserf.embedded import EmbeddedCluster


class DefaultsCase(SynchronousTestCase):
    """A test with the agents n1 and n2."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1)
        self.n1, self.n2 = self.cluster.agents.values()

    def advance(self, seconds: float) -> None:
        self.clock.pump([0.05] * round(seconds / 0.05))

    def new_serf(self, hosts: Any = None) -> Serf:
        return Serf(hosts or self.cluster.endpoints(), reactor=self.clock)

    def connected_serf(self, hosts: Any = None) -> Serf:
        serf = self.new_serf(hosts)
        self.result_within(0.5, serf.when_connected())
        return serf

    def result_within(self, seconds: float, deferred: Deferred[Any]) -> Any:
        self.advance(seconds)
        return self.successResultOf(deferred)

    def send_event(self, name: str) -> None:
        self.result_within(0.5, self.new_serf(self.n2.endpoint()).event(name))


class FirstCallTests(DefaultsCase):
    def test_every_api_gets_past_four_silent_hosts_in_six_seconds(self) -> None:
        def factory(hosts: Any) -> Deferred[Any]:
            factory = SerfClientFactory(hosts, reactor=self.clock)
            factory.start()
            return factory.when_connected()

        def client(hosts: Any, **options: Any) -> Deferred[Any]:
            return Client(hosts, reactor=self.clock, **options).members().request()

        first_calls: dict[str, Callable[[Any], Deferred[Any]]] = {
            "factory": factory,
            "Client": client,
            "auto_reconnect": lambda hosts: client(hosts, auto_reconnect=True),
            "Serf": lambda hosts: self.new_serf(hosts).members(),
        }
        self.n1.pause()
        for name, first_call in first_calls.items():
            with case(name):
                hosts = [Endpoint(), self.n1.endpoint()] * 2 + [self.n2.endpoint()]
                self.result_within(6, first_call(hosts))

    def test_the_first_host_is_used_if_it_answers(self) -> None:
        self.assertEqual(self.result_within(0.5, self.new_serf().me()).name, "n1")

    def test_a_timeout_names_every_silent_host(self) -> None:
        self.n1.pause()
        self.n2.pause()
        members = self.new_serf().members()
        self.advance(10.1)
        error = self.failureResultOf(members, RequestTimeout).value
        self.assertRegex(str(error), "cannot connect to n1 .*: no answer .*; n2 .*: no answer ")

    def test_a_missing_rpc_key_is_reported_without_waiting_for_a_timeout(self) -> None:
        cluster = EmbeddedCluster(self.clock, nodes=2, auth_key="s3cret")
        members = self.new_serf(cluster.endpoints()).members()
        self.advance(0.5)
        self.failureResultOf(members, AuthenticationError)

    def test_a_missing_rpc_key_is_not_reported_as_a_failover(self) -> None:
        cluster = EmbeddedCluster(self.clock, nodes=2, auth_key="s3cret")
        serf = self.new_serf(cluster.endpoints())
        serf.startService()
        self.advance(0.5)  # agents accept the handshake without a key
        changed = serf.set_tags({"role": "web"})
        self.advance(0.5)
        self.failureResultOf(changed, AuthenticationError)


class SilentAgentTests(DefaultsCase):
    """The connected agent goes silent, and the second host is healthy."""

    def test_a_read_only_takes_longer(self) -> None:
        serf = self.connected_serf()
        self.n1.pause()
        self.assertEqual(self.result_within(9, serf.me()).name, "n2")

    def test_a_change_fails_and_is_not_sent_to_the_next_agent(self) -> None:
        received: list[object] = []
        self.new_serf(self.n2.endpoint()).stream("user").add_callback(received.append)
        serf = self.connected_serf()
        self.n1.pause()
        sent = serf.event("deploy")
        self.advance(9)
        self.failureResultOf(sent, ConnectionLost)
        self.assertEqual(received, [])

    def test_a_change_of_the_node_does_not_reach_the_next_agent(self) -> None:
        serf = self.connected_serf()
        self.n1.pause()
        changes: list[Deferred[Any]] = [
            serf.set_tags({"state": "draining"}),
            serf.join(["n3"]),
            serf.leave(),
        ]
        self.advance(9.5)
        for change in changes:
            self.failureResultOf(change, ConnectionLost)
        self.assertTrue(self.n2.running)

        self.result_within(1, serf.set_tags({"call": "later"}))
        self.assertEqual(self.n2.tags, {"call": "later"})

    def test_an_advertisement_for_any_node_reaches_the_next_agent(self) -> None:
        serf = self.connected_serf()
        self.n1.pause()
        self.result_within(9.5, serf.advertise({"role": "web"}, any_node=True).when_set())
        self.assertEqual(self.n2.tags, {"role": "web"})

    def test_leave_fails_without_waiting_for_the_next_agent(self) -> None:
        serf = self.connected_serf()
        self.n1.pause()
        self.n2.pause()
        left = serf.leave()
        self.advance(9.5)
        self.failureResultOf(left, ConnectionLost)

    def test_leave_as_the_first_call_does_not_stop_the_next_agent(self) -> None:
        self.n1.pause()
        client = Client(self.cluster.endpoints(), reactor=self.clock)
        results = [self.new_serf().leave(), client.leave().request()]
        self.advance(9.5)
        for left in results:
            self.failureResultOf(left, ConnectionLost)
        self.assertTrue(self.n2.running)

    def test_a_change_is_sent_if_the_one_before_it_is_cancelled_during_a_failover(self) -> None:
        self.n1.pause()
        serf = self.new_serf()
        earlier = serf.set_tags({"state": "leaving"})

        def replace_change(_: object) -> object:
            later = serf.set_tags({"state": "staying"})
            earlier.cancel()
            return later

        # ``leave`` fails when the next agent is connected, before the waiting calls are sent.
        self.result_within(9.5, serf.leave().addErrback(replace_change))
        self.failureResultOf(earlier, CancelledError)

    def test_an_idle_stream_continues_and_reports_the_gap(self) -> None:
        received: list[object] = []
        self.new_serf().stream("user", gaps=True).add_callback(received.append)
        self.advance(0.5)
        self.n1.pause()
        self.advance(9)
        self.send_event("deploy")
        self.assertEqual([type(item) for item in received], [Gap, UserEvent])

    def test_a_watch_of_a_client_continues(self) -> None:
        received: list[object] = []
        client = Client(self.cluster.endpoints(), auto_reconnect=True, reactor=self.clock)
        client.stream(Type="user").add_callback(received.append).watch()
        self.advance(0.5)
        self.n1.pause()
        self.advance(9)
        self.send_event("deploy")
        self.assertEqual(len(received), 1)

    def test_a_protocol_subscribes_at_the_next_agent(self) -> None:
        received: list[object] = []

        class Subscriber(SerfProtocol):
            def connectionMade(self) -> None:
                self.call("stream", {"Type": "user"}, on_record=received.append)

        factory = SerfClientFactory(self.cluster.endpoints(), reactor=self.clock)
        factory.protocol = Subscriber
        factory.start()
        self.advance(0.5)
        self.n1.pause()
        self.advance(9)
        self.send_event("deploy")
        self.assertEqual(len(received), 1)

    def test_a_view_catches_up(self) -> None:
        view = ClusterView(self.new_serf())
        view.startService()
        self.advance(0.5)
        self.n1.pause()
        self.advance(9)
        self.assertEqual([member.name for member in view.select()], ["n2"])

    def test_a_router_handles_the_events_before_and_after_it_once(self) -> None:
        handled: list[UserEvent] = []
        router = Router[Serf]()
        router.user_event("before", "after")(handled.append)
        router.bind(self.new_serf()).startService()
        self.advance(0.5)
        self.send_event("before")
        self.n1.pause()
        self.advance(9)
        self.n1.resume()
        self.send_event("after")
        self.assertEqual([event.name for event in handled], ["before", "after"])

    def test_close_leaves_no_timer_at_any_moment_of_the_failover(self) -> None:
        for seconds in range(20):
            with case(seconds):
                clock = Clock()
                hosts = [Endpoint(clock=clock), Endpoint(clock=clock)]
                serf = Serf(hosts, reactor=clock)
                serf.members().addErrback(lambda _: None)
                silent = hosts[0].accept_and_handshake()
                for _ in range(seconds):
                    clock.advance(1)
                    if silent.closed_by_client:
                        silent.finish_closing()

                closed = serf.close()
                silent.finish_closing()
                self.successResultOf(closed)
                self.assertEqual(clock.getDelayedCalls(), [])
                self.assertEqual([host.waiting for host in hosts], [0, 0])


class SingleHostTests(DefaultsCase):
    def test_a_stream_loses_nothing_if_its_agent_is_frozen_for_twenty_seconds(self) -> None:
        received: list[object] = []
        self.new_serf(self.n1.endpoint()).stream("user", gaps=True).add_callback(received.append)
        self.advance(0.5)
        self.n1.pause()
        self.advance(20)
        self.n1.resume()
        self.cluster.settle(self.clock)
        self.send_event("deploy")
        self.assertEqual([type(item) for item in received], [UserEvent])

    def test_a_call_on_a_dedicated_connection_survives_a_frozen_agent(self) -> None:
        serf = self.connected_serf(self.n1.endpoint())
        self.n1.pause()
        changed = serf.set_tags({"role": "web"})
        self.advance(6.5)
        self.n1.resume()
        self.result_within(3, changed)
        self.assertEqual(self.result_within(0.5, serf.me()).tags, {"role": "web"})

    def test_leave_waits_for_the_only_agent(self) -> None:
        serf = self.connected_serf(self.n1.endpoint())
        self.n1.pause()
        left = serf.leave()
        self.advance(6)
        self.n1.resume()
        self.result_within(3.5, left)

    def test_a_timeout_names_the_silent_agent_and_ends_its_connection(self) -> None:
        serf = self.connected_serf(self.n1.endpoint())
        self.n1.pause()
        members = serf.members()
        self.advance(10.1)
        error = self.failureResultOf(members, RequestTimeout).value
        self.assertIn("no answer within 10.0 s (connected to n1", str(error))

        self.advance(5.1)
        self.assertIsNone(serf.connected_host)

    def test_the_first_call_after_a_long_outage_succeeds(self) -> None:
        serf = self.connected_serf(self.n1.endpoint())
        client = Client(self.n1.endpoint(), auto_reconnect=True, reactor=self.clock).connect()
        serf.factory.jitter = client.factory.jitter = 0
        for seconds in range(10, 15):  # it ends at every second of the longest backoff
            with case(seconds):
                self.cluster.fail("n1")
                self.advance(seconds)
                self.cluster.recover("n1")
                members, responses = serf.members(), client.members().request()
                self.result_within(7, members)
                self.successResultOf(responses)


class JoinTests(DefaultsCase):
    def test_a_join_has_ten_seconds_for_every_silent_address(self) -> None:
        addresses = ["live", "silent1", "silent2"]
        joins: dict[str, Callable[[Endpoint], Deferred[Any]]] = {
            "Serf": lambda host: self.new_serf(host).join(addresses),
            "Client": lambda host: (
                Client(host, reactor=self.clock).join(Existing=addresses).request()
            ),
        }
        for name, join in joins.items():
            with case(name):
                host = Endpoint()
                joined = join(host)
                host.accept_and_handshake()
                agent = host.accept_and_handshake()
                self.advance(29)
                agent.reply(agent.expect_request("join").seq, {"Num": 3})
                self.successResultOf(joined)
