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
    def test_after_a_loss_reads_are_retried_and_changes_fail(self) -> None:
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

    def test_an_unanswered_leave_fails(self) -> None:
        leave = self.serf.leave()
        self.endpoint.accept_and_handshake().lose()
        self.agent.reply(self.expect_request("stop").seq)
        self.failureResultOf(leave, ConnectionLost)
        leave = self.serf.leave()
        self.serf.close()
        self.assertNoResult(leave)  # nobody is told inside the stack of the caller
        self.clock.advance(0)
        self.assertIs(type(self.failureResultOf(leave).value), Disconnected)

    def test_an_invalid_reply_fails_its_call_and_the_others_are_retried(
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

    def test_an_invalid_stream_record_fails_no_call(self) -> None:
        self.serf.stream()
        members = self.serf.members()
        seq = self.agent.read_requests()[0].seq
        self.agent.send(header(seq), header(seq), b"\xc1")
        self.reconnect()
        self.assertEqual(self.agent.read_commands(), ["stream", "members"])
        self.assertNoResult(members)
        members.addErrback(lambda _: None)

    def test_stop_trying_lasts_until_the_next_call(self) -> None:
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


class DedicatedConnectionTests(SerfCase):
    """Commands that may hold up or cost a connection have one of their own."""

    def test_slow_commands_and_risky_filters_get_dedicated_connections(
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
        dedicated = [self.endpoint.accept_and_handshake() for _ in calls]
        for (call, command, body), agent in reversed([*zip(calls, dedicated, strict=True)]):
            agent.reply(agent.expect_request(command).seq, body)
            self.successResultOf(call)
            self.assertTrue(agent.closed_by_client)

    def test_the_connection_is_closed_after_a_timeout(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        dedicated = self.endpoint.accept_and_handshake()
        self.clock.advance(10)
        self.failureResultOf(call, RequestTimeout)
        self.assertTrue(dedicated.closed_by_client)

    def test_the_connection_goes_to_the_same_resolved_address(self) -> None:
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

    def test_a_failed_join_reports_the_reason(self) -> None:
        for body, error, error_type, text in (
            ({"Num": 1}, "", JoinError, "only 1 of 2"),
            ({"Num": 0}, "1 error occurred", JoinError, "1 error occurred"),
            ({"Num": None}, "no", ProtocolError, "join: "),
        ):
            join = self.serf.join(iter(["n2", "n3"]), replay=True)
            dedicated = self.endpoint.accept_and_handshake()
            request = dedicated.expect_request("join")
            self.assertEqual(request.body, {"Existing": ["n2", "n3"], "Replay": True})
            dedicated.reply(request.seq, body, error)
            self.assertIn(text, str(self.failureResultOf(join, error_type).value))

    def test_the_connection_closes_with_the_shared_one(self) -> None:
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

    def test_a_keyring_error_contains_the_reply(self) -> None:
        for change in (self.serf.install_key, self.serf.use_key, self.serf.remove_key):
            call = change("k1")
            dedicated = self.endpoint.accept_and_handshake()
            (request,) = dedicated.read_requests()
            self.assertEqual(request.body, {"Key": "k1"})
            dedicated.reply(request.seq, {**KEYS, "Keys": None}, error="1/2 nodes reported failure")
            error = self.failureResultOf(call, KeyringError).value
            self.assertEqual(error.reply, KeyReply({}, {"n1": "hm"}, 2, 0, 2))

    def test_after_a_loss_join_fails_and_list_keys_is_retried(self) -> None:
        join, listing = self.serf.join(["n2"]), self.serf.list_keys()
        for agent in (
            self.endpoint.accept_and_handshake(),
            self.endpoint.accept_and_handshake(),
            self.agent,
        ):
            agent.lose()
        self.failureResultOf(join, ConnectionLost)
        self.agent = self.endpoint.accept_and_handshake()
        dedicated = self.endpoint.accept_and_handshake()
        dedicated.reply(dedicated.expect_request("list-keys").seq, KEYS)
        self.assertEqual(
            self.successResultOf(listing), KeyReply({"secret==": 2}, {"n1": "hm"}, 2, 0, 2)
        )

    def test_a_refused_connection_fails_the_call(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        self.endpoint.refuse()
        self.assertNoResult(call)  # the agent may just have stopped
        self.agent.reply(self.expect_request("stop").seq)
        error = self.failureResultOf(call, ConnectError).value
        self.assertRegex(str(error), "^cannot open another connection to .*: connection refused$")

    def test_an_unsent_command_moves_to_the_next_agent(self) -> None:
        call = self.serf.set_tags({"a": "b"})
        self.endpoint.refuse()
        self.reconnect()
        dedicated = self.endpoint.accept_and_handshake()
        dedicated.reply(dedicated.expect_request("tags").seq)
        self.successResultOf(call)

    def test_an_authentication_error_fails_only_that_call(self) -> None:
        """Other agents may be behind the same address."""
        for key in (None, "wrong"):
            self.serf.factory.auth_key = key
            join = self.serf.join(["n2"])
            dedicated = self.endpoint.accept()
            dedicated.answer_handshake("" if key is None else "Invalid authentication token")
            if key is None:
                dedicated.reply(dedicated.expect_request("join").seq, error="Authentication required")
            dedicated.finish_closing()
            self.agent.reply(self.agent.expect_request("stop").seq)
            self.failureResultOf(join, AuthenticationError)
            self.assertEqual(self.endpoint.waiting, 0)


class OverloadTests(SerfCase):
    """A limit on the calls under way."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(constant, "CALLS_LIMIT", 3)

    def fill_to_limit(self) -> list[Deferred[Any]]:
        return [self.serf.event("e", timeout=1.0).addErrback(lambda _: None) for _ in range(3)]

    def assert_overloaded(self) -> None:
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

    def test_timed_out_calls_count_until_the_agent_answers(self) -> None:
        self.fill_to_limit()
        self.assert_overloaded()
        self.clock.advance(1.0)
        self.assert_overloaded()
        for request in self.agent.read_requests()[:2]:  # the check of the connection counts, too
            self.agent.reply(request.seq)
        self.serf.event("e").addErrback(lambda _: None)
        self.assert_overloaded()

    def test_calls_that_wait_for_a_connection_count_too(self) -> None:
        self.agent.lose()
        self.fill_to_limit()
        self.assert_overloaded()
        self.clock.advance(1.0)
        self.fill_to_limit()

    def test_calls_on_dedicated_connections_count_too(self) -> None:
        for _ in range(3):
            self.serf.join(["a"]).addErrback(lambda _: None)
        self.assert_overloaded()
        self.endpoint.accept_and_handshake()
        self.assert_overloaded()
