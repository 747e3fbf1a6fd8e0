"""Connections of a `Client`: losses, keys, filters with one of their own, and the end."""

from __future__ import annotations

import pickle

from twisted.internet.defer import CancelledError, Deferred

from tests.client.client_case import ClientCase
from tests.fakes import MEMBERS, Agent, Endpoint, body_of, header, reply, user_event
from txserf.client.requests import Response, Responses
from txserf.connection.hosts import Host
from txserf.errors import (
    AuthenticationError,
    ConnectError,
    ConnectionLost,
    Disconnected,
    RequestTimeout,
)


class LossWithoutReconnectTests(ClientCase):
    def test_a_loss_ends_what_was_in_flight_and_the_next_request_starts_with_the_next_host(
        self,
    ) -> None:
        client, agent = self.connected()
        stream = client.stream().watch()
        agent.reply(1)
        lost = [stream, client.members().request(), client.event(Name="e").request()]
        agent.lose()
        for waiting in lost:
            self.assertTrue(self.reason(waiting, ConnectionLost).host)
        self.assertEqual((self.hosts[1].attempts, self.clock.getDelayedCalls()), (0, []))
        waiting = client.members().request()
        agent = self.hosts[1].accept_and_handshake()
        agent.reply(agent.expect_request("members").seq, MEMBERS)
        self.successResultOf(waiting)


class ReconnectTests(ClientCase):
    def setUp(self) -> None:
        super().setUp()
        self.client_, self.agent = self.connected(auto_reconnect=True)
        self.clock.advance(10)

    def lose(self) -> Agent:
        """Lose the agent, and return the next one's end."""
        self.agent.lose()
        return self.hosts[1].accept_and_handshake()

    def test_a_batch_with_a_change_fails_as_one_and_nothing_of_it_is_sent_again(self) -> None:
        waiting = self.client_.members().event(Name="e").request()
        agent = self.lose()
        self.reason(waiting, ConnectionLost)
        self.assertEqual(agent.read_requests(), [])

    def test_a_batch_whose_change_was_answered_goes_on(self) -> None:
        waiting = self.client_.event(Name="e").members().request()
        self.agent.reply(1)
        agent = self.lose()
        self.assertEqual(agent.read_commands(), ["members"])
        agent.reply(2, MEMBERS)
        self.assertEqual(len(self.successResultOf(waiting)), 2)

    def test_a_stream_is_opened_again_with_the_same_seq_and_its_callbacks_are_told(self) -> None:
        seen: list[Response] = []
        waiting = self.client_.stream(Type="user").add_callback(seen.append).watch()
        asked = self.agent.expect_request("stream")
        self.agent.send(header(asked.seq), reply(asked.seq, user_event("a")))
        agent = self.lose()
        again = agent.expect_request("stream")
        self.assertEqual(again, asked)
        agent.send(header(asked.seq), reply(asked.seq, user_event("b")))
        self.assertEqual(
            [(type(r).__name__, r.body and r.body["Name"]) for r in seen],
            [
                ("ResponseStream", None),
                ("ResponseStreamResult", "a"),
                ("ResponseStream", None),
                ("ResponseStreamResult", "b"),
            ],
        )
        self.assertNoResult(waiting)
        self.client_.stop(Stop=asked.seq).request()
        agent.reply(agent.expect_request("stop").seq)
        self.assertEqual(len(self.successResultOf(waiting)), 1)

    def test_a_stream_of_a_seq_that_was_stopped_in_vain_is_stopped_on_the_next_connection(
        self,
    ) -> None:
        waiting = self.client_.stream().watch()
        self.agent.reply(1)
        stopping = self.client_.stop(Stop=1).request()
        agent = self.lose()
        self.assertEqual(agent.read_commands(), ["stream", "stop"])
        agent.send(header(1), header(2))
        self.successResultOf(stopping)
        self.successResultOf(waiting)


class DisconnectTests(ClientCase):
    def test_what_was_queued_is_not_sent(self) -> None:
        client, agent = self.connected()
        client.members()
        client.disconnect()
        agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.successResultOf(client.request()), [])
        self.assertEqual(agent.read_requests(), [])

    def test_what_was_in_flight_or_waiting_ends_with_disconnected(self) -> None:
        client, agent = self.connected()
        waiting = client.members().request()
        self.disconnect(client, agent)
        self.assertIs(type(self.reason(waiting, Disconnected)), Disconnected)
        waiting = client.members().request()
        self.disconnect(client)
        self.reason(waiting, Disconnected)

    def test_no_timer_outlasts_the_turn_so_that_trial_finds_a_clean_reactor(self) -> None:
        client, agent = self.connected()
        client.members().request()
        agent.reply(1, MEMBERS)
        client.disconnect()
        agent.finish_closing()
        now = self.clock.seconds()
        self.assertEqual(
            [call for call in self.clock.getDelayedCalls() if call.getTime() > now], []
        )
        self.clock.advance(0)

    def test_with_wait_it_closes_behind_the_responses_of_the_coming_request(self) -> None:
        client, agent = self.connected()
        waiting = client.members().disconnect(wait=True).request()
        self.assertFalse(agent.closed_by_client)
        agent.reply(1, MEMBERS)
        self.assertTrue(agent.closed_by_client)
        self.assertNoResult(waiting)
        agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(len(self.successResultOf(waiting)), 1)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_with_wait_and_nothing_else_it_just_closes_and_the_next_request_does_not(self) -> None:
        client, agent = self.connected(auto_reconnect=True)
        waiting = client.disconnect(wait=True).request()
        agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.successResultOf(waiting), [])
        again = client.members().request()
        agent = next(host for host in self.hosts if host.waiting).accept_and_handshake()
        agent.reply(agent.expect_request("members").seq, MEMBERS)
        self.successResultOf(again)
        self.assertFalse(agent.closed_by_client)

    def test_with_wait_it_closes_behind_a_failure_too(self) -> None:
        client, agent = self.connected()
        waiting = client.members().disconnect(wait=True).request()
        self.clock.advance(2.1)
        self.assertTrue(agent.closed_by_client)
        agent.finish_closing()
        self.clock.advance(0)
        self.reason(waiting, RequestTimeout)

    def test_a_request_behind_it_does_not_wait_as_after_a_loss(self) -> None:
        client, agent = self.connected([self.hosts[0]])
        self.clock.advance(10.0)
        client.disconnect().members().request()
        agent.finish_closing()
        self.assertEqual(self.hosts[0].waiting, 1)


class ContextTests(ClientCase):
    def test_with_closes_once_what_was_requested_has_been_answered(self) -> None:
        with self.client() as client:
            waiting = client.members().request()
            agent = self.hosts[0].accept_and_handshake()
        self.assertFalse(agent.closed_by_client)
        agent.reply(1, MEMBERS)
        self.successResultOf(waiting)
        agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_with_waits_for_what_a_callback_requests_too(self) -> None:
        more: list[object] = []
        with self.client() as client:
            client.members().request().addCallback(lambda _: more.append(client.stats().request()))
            agent = self.hosts[0].accept_and_handshake()
        agent.reply(1, MEMBERS)
        self.assertFalse(agent.closed_by_client)
        agent.reply(2, {})
        self.assertTrue(agent.closed_by_client)

    def test_async_with_waits_for_the_answers_and_the_closing(self) -> None:
        responses: list[Responses] = []

        async def main() -> None:
            async with self.client() as client:
                client.members().request().addCallback(responses.append)

        waiting = Deferred.fromCoroutine(main())
        agent = self.hosts[0].accept_and_handshake()
        agent.reply(1, MEMBERS)
        self.assertEqual(len(responses), 1)
        self.assertNoResult(waiting)
        agent.finish_closing()
        self.clock.advance(0)
        self.successResultOf(waiting)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_async_with_closes_though_what_waits_for_the_answers_is_cancelled(self) -> None:
        async def main() -> None:
            async with self.client(auto_reconnect=True) as client:
                client.stream().watch().addErrback(lambda _: None)

        waiting = Deferred.fromCoroutine(main())
        agent = self.hosts[0].accept_and_handshake()
        waiting.cancel()
        agent.finish_closing()
        self.clock.advance(0)
        self.reason(waiting, CancelledError)

    def test_async_with_does_not_hide_an_exception(self) -> None:
        async def main() -> None:
            async with self.client():
                raise RuntimeError("a mistake")

        waiting = Deferred.fromCoroutine(main())
        self.clock.advance(0)
        self.reason(waiting, RuntimeError)


class ConnectedTests(ClientCase):
    def test_when_connected_fails_where_the_attempt_has_failed_already(self) -> None:
        client = self.client().connect()
        for host in self.hosts:
            host.refuse()
        self.reason(client.when_connected(), ConnectError)
        client.connect()
        again = client.when_connected()
        self.hosts[0].accept_and_handshake()
        self.assertIs(self.successResultOf(again), client)

    def test_when_connected_fires_with_the_client_once_the_handshake_is_through(self) -> None:
        client = self.client().connect()
        waiting = client.when_connected()
        agent = self.hosts[0].accept()
        self.assertNoResult(waiting)
        agent.answer_handshake()
        self.assertIs(self.successResultOf(waiting), client)
        self.assertIs(self.successResultOf(client.when_connected()), client)


class GreetingTests(ClientCase):
    def test_a_handshake_is_answered_with_the_connections_own(self) -> None:
        client = self.client()
        waiting = client.handshake().request()
        agent = self.hosts[0].accept_and_handshake()
        self.clock.advance(0)
        (response,) = self.successResultOf(waiting)
        self.assertEqual(repr(response)[:20], "<ResponseHandshake: ")
        self.assertEqual((response.seq, response.is_success), (0, True))
        self.assertEqual(agent.read_requests(), [])

    def test_auth_uses_its_key_and_brings_its_handshake_along(self) -> None:
        client = self.client()
        waiting = client.auth(AuthKey="s3cret").request()
        agent = self.hosts[0].accept()
        asked = agent.answer_handshake()
        self.clock.advance(0)
        self.assertEqual([(n, b) for n, _, b in asked][1], ("auth", {"AuthKey": "s3cret"}))
        responses = self.successResultOf(waiting)
        self.assertEqual(
            [type(r).__name__ for r in responses], ["ResponseHandshake", "ResponseAuth"]
        )
        self.assertEqual([r.seq for r in responses], [0, 1])
        self.assertNotIn("s3cret", repr(responses))

    def test_its_key_goes_before_the_hosts_own_on_later_connections_too(self) -> None:
        client = self.client(
            [Host(endpoint=host, auth_key="old") for host in self.hosts], auto_reconnect=True
        )
        client.auth(AuthKey="new").request()
        for host in self.hosts:
            agent = host.accept()
            self.assertEqual(body_of(agent.answer_handshake()[1]), {"AuthKey": "new"})
            agent.lose()

    def test_a_key_that_was_refused_is_not_used_again(self) -> None:
        client = self.client([Host(endpoint=self.hosts[0], auth_key="good")])
        waiting = client.auth(AuthKey="wrong").request()
        agent = self.hosts[0].accept()
        agent.answer_handshake("Invalid authentication token")
        agent.finish_closing()
        self.assertIn("refused the key", str(self.reason(waiting, AuthenticationError)))
        client.members().request()
        self.assertEqual(body_of(self.hosts[0].accept().answer_handshake()[1]), {"AuthKey": "good"})

    def test_auth_on_an_open_connection_goes_before_what_is_behind_it(self) -> None:
        client, agent = self.connected([Host(endpoint=self.hosts[0], auth_key="old")])
        waiting = client.auth(AuthKey="s3cret").event(Name="e").members().request()
        agent.reply(agent.expect_request("auth").seq)
        self.clock.advance(0)
        event, members = agent.read_requests()
        agent.send(header(event.seq), reply(members.seq, MEMBERS))
        self.clock.advance(0)
        self.assertEqual([r.seq for r in self.successResultOf(waiting)], [0, 2, 3, 4])

    def test_a_key_refused_on_an_open_connection_fails_the_request_and_nothing_behind_it_is_sent(
        self,
    ) -> None:
        client, agent = self.connected()
        waiting = client.auth(AuthKey="s3cret").event(Name="e").members().request()
        agent.reply(agent.expect_request("auth").seq, error="Invalid authentication token")
        error = self.reason(waiting, AuthenticationError)
        self.assertEqual(
            (error.host, agent.read_requests(), agent.closed_by_client),
            (agent_label(agent), [], False),
        )


def agent_label(agent: Agent) -> str:
    """Return the label of this agent's host, as errors show it."""
    return str(getattr(agent.protocol, "host", None))


class OrderTests(ClientCase):
    """A command with its own connection keeps its place among commands that change something."""

    def test_a_filter_that_may_close_sees_the_changes_in_front_of_it(self) -> None:
        client, _ = self.connected()
        waiting = client.join(Existing=["b"]).members(Name="[ab]").request()
        lane = self.hosts[0].accept_and_handshake()
        self.assertEqual(self.hosts[0].waiting, 0)
        lane.reply(lane.expect_request("join").seq, {"Num": 1})
        lane = self.hosts[0].accept_and_handshake()
        lane.reply(lane.expect_request("members-filtered").seq, MEMBERS)
        self.assertTrue(self.successResultOf(waiting).is_success)

    def test_and_none_that_are_behind_it(self) -> None:
        client, agent = self.connected()
        waiting = client.members(Name="[ab]").stats().force_leave(Node="b").request()
        agent.reply(agent.expect_request("stats").seq, {})
        lane = self.hosts[0].accept_and_handshake()
        self.assertEqual(agent.read_requests(), [])
        lane.reply(lane.expect_request("members-filtered").seq, MEMBERS)
        lane = self.hosts[0].accept_and_handshake()
        lane.reply(lane.expect_request("force-leave").seq)
        names = [response.request.command.name for response in self.successResultOf(waiting)]
        self.assertEqual(names, ["members-filtered", "stats", "force-leave"])


class AuthenticationRequiredTests(ClientCase):
    def test_it_is_no_answer_to_a_filter_on_a_connection_of_its_own(self) -> None:
        for reconnect in (False, True):
            self.hosts = [Endpoint(), Endpoint()]
            waiting = self.client(auto_reconnect=reconnect).members(Name="n[0-9]").request()
            agent = self.hosts[0].accept_and_handshake()
            lane = self.hosts[0].accept_and_handshake()
            lane.reply(lane.expect_request("members-filtered").seq, error="Authentication required")
            lane.finish_closing()
            agent.reply(agent.read_requests()[0].seq, error="Authentication required")
            agent.finish_closing()
            self.hosts[1].accept_and_handshake()
            lane = self.hosts[1].accept_and_handshake()
            lane.reply(lane.expect_request("members-filtered").seq, MEMBERS)
            self.assertTrue(self.successResultOf(waiting).is_success)

    def test_it_fails_over_to_the_next_host_with_all_that_was_sent(self) -> None:
        waiting = self.client().event(Name="e").members().request()
        agent = self.hosts[0].accept_and_handshake()
        seqs = [seq for _, seq, _ in agent.read_requests()]
        agent.send(*(header(seq, "Authentication required") for seq in (seqs[0], seqs[0], seqs[1])))
        agent.finish_closing()
        agent = self.hosts[1].accept_and_handshake()
        self.assertEqual(agent.read_commands(), ["event", "members"])
        agent.send(header(seqs[0]), reply(seqs[1], MEMBERS))
        self.assertTrue(self.successResultOf(waiting).is_success)

    def test_where_every_host_wants_a_key_it_is_an_authentication_error(self) -> None:
        for reconnect in (False, True):
            self.hosts = [Endpoint(), Endpoint()]
            waiting = self.client(auto_reconnect=reconnect).members().request()
            for host in self.hosts:
                agent = host.accept_and_handshake()
                agent.reply(agent.expect_request("members").seq, error="Authentication required")
                agent.finish_closing()
            self.reason(waiting, AuthenticationError)
            self.clock.advance(1000)
            self.assertEqual([host.attempts for host in self.hosts], [1, 1])


class FilterTests(ClientCase):
    """A members filter that may not compile."""

    def test_where_the_agent_closes_it_only_that_command_has_an_error(self) -> None:
        for reconnect in (False, True):
            self.hosts = [Endpoint(), Endpoint()]
            client, main = self.connected(auto_reconnect=reconnect)
            waiting = client.members(Name="(").stats().request()
            main.reply(main.expect_request("stats").seq, {})
            self.hosts[0].accept_and_handshake().lose()
            main.send(*(header(asked.seq) for asked in main.read_requests()))
            filtered, stats = self.successResultOf(waiting)
            self.assertIn("regular expression", filtered.error)
            self.assertTrue(stats.is_success)
            self.assertFalse(main.closed_by_client)
            self.assertEqual(self.hosts[0].attempts, 2)

    def test_disconnect_ends_it_while_its_connection_is_made_or_opens(self) -> None:
        for opens in (False, True):
            self.hosts = [Endpoint(), Endpoint()]
            client, main = self.connected()
            waiting = client.members(Name="(").request(timeout=60)
            lanes = [self.hosts[0].accept()] if opens else []
            self.disconnect(client, main, *lanes)
            self.reason(waiting, Disconnected)


class SecrecyTests(ClientCase):
    def test_no_response_has_a_key_in_clear(self) -> None:
        client, agent = self.connected()
        waiting = client.auth(AuthKey="s3cret").install_key(Key="s3cret").request()
        agent.reply(agent.expect_request("auth").seq)
        self.clock.advance(0)
        own = self.hosts[0].accept_and_handshake()
        own.reply(
            own.expect_request("install-key").seq,
            {"Messages": {}, "Keys": None, "NumNodes": 1, "NumErr": 0, "NumResp": 1},
        )
        self.clock.advance(0)
        for response in self.successResultOf(waiting):
            pickled = pickle.dumps(response)
            self.assertNotIn(b"s3cret", pickled)
            self.assertEqual(repr(pickle.loads(pickled)), repr(response))
