"""Changes of the tags and of the keyring take effect in the order of the calls."""

import math
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

from twisted.internet.defer import CancelledError, Deferred

from tests.helpers.fakes import KEYS, MEMBERS, FakeAgent, reply
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.serf_case import SerfCase
from txserf import Serf, blocking
from txserf._core.rpc import codec
from txserf._core.rpc.tags import TAGS_TOO_LARGE
from txserf.errors import Closed, ConnectionLost, RpcError


class OrderTests(SerfCase):
    def accept_only_attempt(self) -> FakeAgent:
        self.assertEqual(self.endpoint.waiting, 1)
        return self.endpoint.accept_and_handshake()

    def answer_tags(self, node_tags: dict[str, str] | None = None) -> object:
        """Serve the next connection, and return its change. A merge first asks for *node_tags*."""
        agent = self.accept_only_attempt()
        if node_tags is not None:
            agent.reply(agent.expect_request("stats").seq, {"tags": node_tags})
        request = agent.expect_request("tags")
        agent.reply(request.seq)
        agent.finish_closing()
        return request.body

    def test_waiting_changes_are_merged_without_refused_or_cancelled_ones(self) -> None:
        calls = [self.serf.set_tags({"n": str(number), "a": "1"}) for number in range(100)]
        refused = self.serf.set_tags({"n": "x" * 200, "b": "1"})
        cancelled = self.serf.set_tags({"c": "1"})
        calls.append(self.serf.set_tags({"n": "last"}, delete=["a"]))
        self.answer_tags()
        cancelled.cancel()

        merged = self.answer_tags({"other": "x" * 400})
        self.assertEqual(merged, {"Tags": {"n": "last"}, "DeleteTags": ["a"]})
        self.failureResultOf(refused, RpcError)
        self.failureResultOf(cancelled, CancelledError)
        for index, call in enumerate(calls):
            with case(index):
                self.successResultOf(call)

    def test_a_call_without_arguments_is_not_sent_if_it_is_cancelled_during_a_merge(self) -> None:
        self.serf.set_tags({"a": "1"})
        repeat = self.serf.set_tags()
        refused = self.serf.set_tags({"b": "x" * 200})
        self.answer_tags()
        agent = self.accept_only_attempt()
        repeat.cancel()
        agent.reply(agent.expect_request("stats").seq, {"tags": {"a": "x" * 400}})
        self.assertTrue(agent.closed_by_client)
        agent.finish_closing()
        self.failureResultOf(repeat, CancelledError)
        self.failureResultOf(refused, RpcError)

    def test_a_change_waits_five_seconds_for_a_cancelled_one_that_was_sent(self) -> None:
        cancelled = self.serf.set_tags({"state": "busy"})
        agent = self.accept_only_attempt()
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        call = self.serf.set_tags({"state": "idle"})
        self.clock.advance(4)
        self.assertFalse(agent.closed_by_client or self.endpoint.waiting)

        self.clock.advance(1)
        agent.finish_closing()
        self.answer_tags()
        self.successResultOf(call)

    def test_a_change_is_not_merged_into_a_connection_that_is_being_given_up(self) -> None:
        self.serf.set_tags({"a": "1"})
        cancelled = [self.serf.set_tags({"b": value}) for value in "12"]
        self.answer_tags()
        agent = self.accept_only_attempt()
        for each in cancelled:
            each.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        call = self.serf.set_tags({"c": "1"})

        agent.reply(agent.expect_request("stats").seq, {"tags": {}})
        self.assertEqual(agent.read_requests(), [])
        agent.finish_closing()
        self.answer_tags()
        self.successResultOf(call)

    def test_unsent_changes_keep_their_order_across_a_loss(self) -> None:
        self.serf.set_tags({"a": "1"})
        self.serf.set_tags({"a": "2", "b": "2"})
        self.agent.lose()
        self.serf.set_tags({"b": "3"})
        self.agent = self.accept_only_attempt()
        self.assertEqual(self.answer_tags({}), {"Tags": {"a": "2", "b": "3"}, "DeleteTags": []})

    def test_a_change_that_was_sent_is_not_repeated_after_a_loss(self) -> None:
        sent = self.serf.set_tags({"a": "1"})
        self.serf.set_tags({"b": "2"})
        self.accept_only_attempt().lose()
        self.reconnect()
        self.failureResultOf(sent, ConnectionLost)
        self.assertEqual(self.answer_tags(), {"Tags": {"b": "2"}, "DeleteTags": []})

    def test_the_tags_file_is_repaired_before_a_refusal_is_reported(self) -> None:
        call = self.serf.set_tags({"a": "x" * 600})
        agent = self.accept_only_attempt()
        agent.reply(agent.expect_request("tags").seq, error=TAGS_TOO_LARGE)
        self.assertEqual(agent.expect_request("tags").body, {"Tags": {}, "DeleteTags": []})
        self.assertNoResult(call)
        agent.lose()
        self.failureResultOf(call, RpcError)

    def start_another_serf(self) -> Serf:
        other = Serf([self.endpoint], reactor=self.clock, heartbeat=math.inf)
        other.startService()
        self.accept_only_attempt()
        return other

    def test_two_clients_of_an_agent_take_turns(self) -> None:
        other = self.start_another_serf()
        self.serf.set_tags({"a": "1"})
        first = self.accept_only_attempt()
        other.set_tags({"b": "2"})
        second = self.accept_only_attempt()
        self.assertEqual(second.read_requests(), [])

        first.reply(first.expect_request("tags").seq)
        second.reply(second.expect_request("tags").seq)
        other.close()

    def test_the_clients_of_endpoints_without_a_name_take_turns(self) -> None:
        clients, received = [], []
        for _ in range(2):
            unnamed = blocking.Endpoint(lambda _: self.endpoint)
            self.patch(unnamed, "connect", self.endpoint.connect)  # without the private reactor
            clients.append(Serf([unnamed], reactor=self.clock))
            clients[-1].set_tags({"a": "1"}).addErrback(lambda failure: failure.trap(Closed))
            self.accept_only_attempt()
            received.append(self.accept_only_attempt().read_commands())
        for client in clients:
            client.close()
        self.assertEqual(received, [["tags"], []])

    def test_hundreds_of_clients_that_were_closed_during_their_wait_block_nobody(self) -> None:
        self.serf.set_tags({"a": "1"})
        first = self.accept_only_attempt()
        for _ in range(300):
            other = self.start_another_serf()
            closed = other.set_tags({"b": "2"})
            second = self.accept_only_attempt()
            other.close()
            second.finish_closing()
            self.clock.advance(0)
            self.failureResultOf(closed, Closed)

        first.reply(first.expect_request("tags").seq)
        first.finish_closing()
        later = self.serf.set_tags({"c": "3"})
        self.assertEqual(self.answer_tags(), {"Tags": {"c": "3"}, "DeleteTags": []})
        self.successResultOf(later)

    def test_key_commands_are_sent_one_after_another(self) -> None:
        self.serf.install_key("new")
        self.serf.use_key("new")
        self.serf.remove_key("old")
        self.serf.list_keys()
        for command in ("install-key", "use-key", "remove-key", "list-keys"):
            agent = self.accept_only_attempt()
            agent.reply(agent.expect_request(command).seq, KEYS)
            agent.finish_closing()

    def test_an_unexpected_exception_fails_one_call_but_does_not_block_its_queue(self) -> None:
        log = Log(self)
        calls: dict[str, Callable[[], Deferred[Any]]] = {
            "tags": partial(self.serf.set_tags, {"a": "1"}),
            "install-key": partial(self.serf.install_key, "new"),
            "members-filtered": partial(self.serf.members, name="web(1|2){2}"),
        }
        bodies = {"install-key": KEYS, "members-filtered": MEMBERS}
        for command, call in calls.items():
            with case(command):
                first = call()
                agent = self.endpoint.accept()
                answer = reply(agent.expect_request("handshake").seq)
                with mock.patch.object(codec, "pack", side_effect=MemoryError):
                    agent.send(answer)
                agent.finish_closing()
                self.agent.reply(self.expect_request("stop").seq)  # the agent is still alive
                self.assertIn("MemoryError", str(self.failureResultOf(first, ConnectionLost).value))
                self.assertIn(f"{command} failed: MemoryError", log.texts)

                second = call()
                agent = self.accept_only_attempt()
                agent.reply(agent.expect_request(command).seq, bodies.get(command))
                agent.finish_closing()
                self.successResultOf(second)

    def test_other_slow_commands_use_at_most_eight_connections(self) -> None:
        calls = [self.serf.force_leave(f"n{number}") for number in range(20)]
        self.assertEqual(self.endpoint.waiting, 8)
        for call in calls:
            agent = self.endpoint.accept_and_handshake()
            agent.reply(agent.expect_request("force-leave").seq)
            agent.finish_closing()
            self.successResultOf(call)
