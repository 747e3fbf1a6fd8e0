"""Calls of `Serf` that are lost, late, cancelled or too many, and those with a connection of their own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.fakes import MEMBERS, Reactor, header
from tests.serf.serf_case import SerfCase
from txserf import constant
from txserf.connection.hosts import Host
from txserf.errors import (
    AuthenticationError,
    ConnectError,
    ConnectionLost,
    Disconnected,
    JoinError,
    KeyringError,
    Overloaded,
    ProtocolError,
    RequestTimeout,
)
from txserf.rpc.model import KeyReply
from txserf.serf.serf import Serf

KEYS = {"Keys": {"secret==": 2}, "Messages": {"n1": "hm"}, "NumNodes": 2, "NumErr": 0, "NumResp": 2}


class LossTests(SerfCase):
    def test_a_read_is_sent_again_after_a_loss_within_its_timeout_and_a_change_fails(self) -> None:
        reads: list[Deferred[Any]] = [
            self.serf.members(),
            self.serf.stats(),
            self.serf.coordinate("n1"),
            self.serf.ping(),
        ]
        changes = [self.serf.event("go")]
        cancelled = self.serf.stats()
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.agent.read_requests()
        self.clock.advance(5)
        self.reconnect()
        for call in changes:
            self.failureResultOf(call, ConnectionLost)
        self.assertEqual(self.agent.read_commands(), ["members", "stats", "get-coordinate", "stop"])
        self.clock.advance(4.9)
        for call in reads:
            self.assertNoResult(call)
        self.clock.advance(0.1)
        for call in reads:
            self.failureResultOf(call, RequestTimeout)

    def test_a_timeout_covers_the_wait_for_a_connection_and_says_why(self) -> None:
        self.agent.lose()
        self.endpoint.refuse(ConnectionRefusedError("refused, really"))
        call = self.serf.members(timeout=2)
        self.clock.advance(2)
        error = self.failureResultOf(call, RequestTimeout).value
        self.assertRegex(str(error), "members: .* 2.0 s .*refused, really")

    def test_a_cancelled_call_that_was_not_sent_yet_is_never_sent(self) -> None:
        self.agent.lose()
        call = self.serf.event("go")
        call.cancel()
        self.failureResultOf(call, CancelledError)
        self.agent = self.endpoint.accept_and_handshake()
        self.assertEqual(self.agent.read_requests(), [])

    def test_a_leave_that_is_not_answered_has_failed(self) -> None:
        leave = self.serf.leave()
        self.endpoint.accept_and_handshake().lose()
        self.agent.reply(self.expect_request("stop").seq)
        self.failureResultOf(leave, ConnectionLost)
        leave = self.serf.leave()
        self.serf.close()
        self.assertNoResult(leave)  # nobody is told inside the stack of the caller
        self.clock.advance(0)
        self.assertIs(type(self.failureResultOf(leave).value), Disconnected)

    def test_a_reply_that_breaks_the_rules_costs_its_call_and_the_others_are_sent_again(
        self,
    ) -> None:
        self.patch(constant, "MESSAGE_SIZE_LIMIT", 1000)
        self.reconnect()  # to an agent for which the limit counts
        for body in (b"\x81\xa7Members\xc6\x00\x00\x08\x00" + bytes(1500), b"\xc1", header(2)):
            members, stats = self.serf.members(), self.serf.stats()
            first, second = self.agent.read_requests()
            self.agent.send(header(first.seq), body)
            self.assertTrue(self.agent.closed_by_client)
            self.clock.advance(1)
            self.reconnect()
            self.failureResultOf(members, ProtocolError)
            self.assertEqual(self.expect_request("stats").seq, second.seq)
            self.agent.reply(second.seq, {})
            self.successResultOf(stats)

    def test_a_broken_record_of_a_stream_costs_no_call(self) -> None:
        self.serf.stream()
        members = self.serf.members()
        seq = self.agent.read_requests()[0].seq
        self.agent.send(header(seq), header(seq), b"\xc1")
        self.reconnect()
        self.assertEqual(self.agent.read_commands(), ["stream", "members"])
        self.assertNoResult(members)
        members.addErrback(lambda _: None)

    def test_a_program_may_stop_the_trying_until_the_next_call(self) -> None:
        refuse: list[Callable[[], object]] = [lambda: None, self.endpoint.refuse]
        self.agent.lose()
        for until in refuse:  # as it dials, and in the wait between two rounds
            until()
            call, event = self.serf.members(), self.serf.stream().when_active()
            self.serf.factory.stopTrying()
            self.failureResultOf(call, Disconnected)
            self.failureResultOf(event, Disconnected)
            self.clock.advance(100)
            self.assertEqual((self.endpoint.waiting, self.clock.getDelayedCalls()), (0, []))
            self.serf.members().addErrback(lambda _: None)
            self.assertEqual(self.endpoint.waiting, 1)


class AloneTests(SerfCase):
    """Commands that may hold up or cost a connection have one of their own."""

    def test_each_slow_command_and_each_filter_that_may_not_compile_has_a_connection_of_its_own(
        self,
    ) -> None:
        calls: list[tuple[Deferred[Any], str, object]] = [
            (self.serf.join(["n2:7946"]), "join", {"Num": 1}),
            (self.serf.join(["n3:7946"]), "join", {"Num": 1}),
            (self.serf.set_tags({"a": "b"}), "tags", None),
            (self.serf.force_leave("n4"), "force-leave", None),
            (self.serf.install_key("k"), "install-key", KEYS),
            (self.serf.list_keys(), "list-keys", KEYS),
            (self.serf.leave(), "leave", None),
            (self.serf.members(name="n[12]"), "members-filtered", MEMBERS),
        ]
        self.assertEqual(self.agent.read_requests(), [])
        own = [self.endpoint.accept_and_handshake() for _ in calls]
        for (call, command, body), agent in reversed([*zip(calls, own, strict=True)]):
            agent.reply(agent.expect_request(command).seq, body)
            self.successResultOf(call)
            self.assertTrue(agent.closed_by_client)

    def test_it_is_closed_when_nobody_waits_any_more(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        own = self.endpoint.accept_and_handshake()
        self.clock.advance(10)
        self.failureResultOf(call, RequestTimeout)
        self.assertTrue(own.closed_by_client)

    def test_it_is_made_to_the_same_agent_where_a_name_leads_to_several(self) -> None:
        reactor = Reactor()
        serf = Serf("127.0.0.1", reactor=reactor)
        serf.startService()
        serf.factory.hosts = (Host("agents.example"),)
        serf.factory._host = serf.factory.hosts[0]
        reactor.connectors[0].accept().answer_handshake()
        serf.set_tags({"a": "b"}).addErrback(lambda _: None)
        self.assertEqual(
            reactor.connectors[1].host, "192.168.1.1"
        )  # the address of the fake transport

    def test_a_join_that_failed_altogether_has_the_agents_words(self) -> None:
        for body, error, kind, text in (
            ({"Num": 1}, "", JoinError, "only 1 of 2"),
            ({"Num": 0}, "1 error occurred", JoinError, "1 error occurred"),
            ({"Num": None}, "no", ProtocolError, "join: "),
        ):
            join = self.serf.join(iter(["n2", "n3"]), replay=True)
            own = self.endpoint.accept_and_handshake()
            asked = own.expect_request("join")
            self.assertEqual(asked.body, {"Existing": ["n2", "n3"], "Replay": True})
            own.reply(asked.seq, body, error)
            self.assertIn(text, str(self.failureResultOf(join, kind).value))

    def test_it_ends_with_the_connection_beside_it(self) -> None:
        calls: list[Deferred[Any]] = [
            self.serf.set_tags({"a": "b"}),
            self.serf.set_tags({"c": "d"}),
            self.serf.list_keys(),
        ]
        working, opening = self.endpoint.accept_and_handshake(), self.endpoint.accept()
        self.endpoint.accept_and_handshake().expect_request("list-keys")
        self.agent.lose()  # the agent hangs, which only this connection can notice
        self.clock.advance(0)
        self.assertTrue(working.transport.aborted)
        working.finish_closing()
        self.failureResultOf(calls[0], ConnectionLost)
        opening.answer_handshake()  # too late: a command that was not sent goes to the next agent
        self.assertEqual(opening.read_requests(), [])
        for call in calls[1:]:
            self.assertNoResult(call)
            call.addErrback(lambda _: None)

    def test_a_key_command_that_fails_on_a_node_has_the_nodes_answers(self) -> None:
        for change in (self.serf.install_key, self.serf.use_key, self.serf.remove_key):
            call = change("k1")
            own = self.endpoint.accept_and_handshake()
            (asked,) = own.read_requests()
            self.assertEqual(asked.body, {"Key": "k1"})
            own.reply(asked.seq, {**KEYS, "Keys": None}, error="1/2 nodes reported failure")
            error = self.failureResultOf(call, KeyringError).value
            self.assertEqual(error.reply, KeyReply({}, {"n1": "hm"}, 2, 0, 2))

    def test_a_lost_agent_fails_the_join_and_the_next_is_asked_for_the_keys(self) -> None:
        join, listing = self.serf.join(["n2"]), self.serf.list_keys()
        for agent in (
            self.endpoint.accept_and_handshake(),
            self.endpoint.accept_and_handshake(),
            self.agent,
        ):
            agent.lose()
        self.failureResultOf(join, ConnectionLost)
        self.agent = self.endpoint.accept_and_handshake()
        own = self.endpoint.accept_and_handshake()
        own.reply(own.expect_request("list-keys").seq, KEYS)
        self.assertEqual(
            self.successResultOf(listing), KeyReply({"secret==": 2}, {"n1": "hm"}, 2, 0, 2)
        )

    def test_where_no_other_connection_can_be_made_it_says_so(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        self.endpoint.refuse()
        self.assertNoResult(call)  # the agent may just have stopped
        self.agent.reply(self.expect_request("stop").seq)
        error = self.failureResultOf(call, ConnectError).value
        self.assertRegex(str(error), "^cannot open another connection to .*: connection refused$")

    def test_one_that_was_not_sent_before_the_agent_stopped_goes_to_the_next(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        self.endpoint.refuse()
        self.reconnect()
        own = self.endpoint.accept_and_handshake()
        own.reply(own.expect_request("tags").seq)
        self.successResultOf(call)

    def test_a_refusal_that_concerns_their_connection_alone_is_their_answer(self) -> None:
        """Other agents may be behind the same address."""
        for key in (None, "wrong"):
            self.serf.factory.auth_key = key
            join = self.serf.join(["n2"])
            lane = self.endpoint.accept()
            lane.answer_handshake("" if key is None else "Invalid authentication token")
            if key is None:
                lane.reply(lane.expect_request("join").seq, error="Authentication required")
            lane.finish_closing()
            self.agent.reply(self.agent.expect_request("stop").seq)
            self.failureResultOf(join, AuthenticationError)
            self.assertEqual(self.endpoint.waiting, 0)


class OverloadTests(SerfCase):
    """A limit on the calls under way."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(constant, "CALLS_LIMIT", 3)

    def fill(self) -> list[Deferred[Any]]:
        return [self.serf.event("e", timeout=1.0).addErrback(lambda _: None) for _ in range(3)]

    def refused(self) -> None:
        """Check that each kind of call is refused, and leaves no timer."""
        for call in (
            self.serf.members,
            self.serf.stream,
            self.serf.monitor,
            lambda: self.serf.query("q"),
            lambda: self.serf.join(["a"]),
        ):
            with self.assertRaisesRegex(Overloaded, "3 calls"):
                call()

    def test_calls_count_until_the_agent_answers_though_they_have_timed_out(self) -> None:
        self.fill()
        self.refused()
        self.clock.advance(1.0)
        self.refused()
        for answered in self.agent.read_requests()[:2]:  # the check of the connection counts, too
            self.agent.reply(answered.seq)
        self.serf.event("e").addErrback(lambda _: None)
        self.refused()

    def test_calls_that_wait_for_a_connection_count_too(self) -> None:
        self.agent.lose()
        self.fill()
        self.refused()
        self.clock.advance(1.0)
        self.fill()

    def test_calls_with_a_connection_of_their_own_count_too(self) -> None:
        for _ in range(3):
            self.serf.join(["a"]).addErrback(lambda _: None)
        self.refused()
        self.endpoint.accept_and_handshake()
        self.refused()
