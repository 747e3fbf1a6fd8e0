"""``SerfProtocol.tags()`` repairs the agent's tags file, and accepts a slow broadcast."""

from twisted.internet.defer import CancelledError

from tests.core.connection.protocol_case import ProtocolCase
from txserf import RequestTimeout, RpcError
from txserf._core.rpc.tags import BROADCAST_TIMED_OUT, TAGS_TOO_LARGE


class TagsTests(ProtocolCase):
    def setUp(self) -> None:
        super().setUp()
        self.protocol, self.agent = self.connect()
        self.change = self.protocol.tags({"role": "web"}, timeout=2)
        self.seq = self.agent.expect_request("tags").seq

    def refuse_as_too_large(self) -> int:
        """Refuse the change, and return the Seq of the request that repairs the file."""
        self.agent.reply(self.seq, error=TAGS_TOO_LARGE)
        repair = self.agent.expect_request("tags")
        self.assertEqual(repair.body, {"Tags": {}, "DeleteTags": []})
        return repair.seq

    def test_a_slow_broadcast_is_a_success(self) -> None:
        self.agent.reply(self.seq, error=BROADCAST_TIMED_OUT)
        self.assertEqual(self.successResultOf(self.change).seq, self.seq)

    def test_another_refusal_fails_immediately(self) -> None:
        self.agent.reply(self.seq, error="Error writing tags file")
        self.failureResultOf(self.change, RpcError)

    def test_the_caller_sees_the_refusal_only_after_the_repair(self) -> None:
        repair = self.refuse_as_too_large()
        self.assertNoResult(self.change)

        self.agent.reply(repair, error=BROADCAST_TIMED_OUT)
        self.assertEqual(self.error_of(self.change, RpcError).message, TAGS_TOO_LARGE)

    def test_a_loss_during_the_repair_does_not_hide_the_refusal(self) -> None:
        self.refuse_as_too_large()
        self.agent.lose()
        self.failureResultOf(self.change, RpcError)

    def test_the_file_is_also_repaired_after_a_cancellation(self) -> None:
        self.change.cancel()
        self.failureResultOf(self.change, CancelledError)
        self.agent.reply(self.refuse_as_too_large())

    def test_the_file_is_also_repaired_after_a_timeout(self) -> None:
        self.clock.advance(2)
        self.failureResultOf(self.change, RequestTimeout)
        self.agent.expect_request("stop")  # the heartbeat
        self.agent.reply(self.refuse_as_too_large())

    def test_the_timeout_also_limits_the_wait_for_the_repair(self) -> None:
        repair = self.refuse_as_too_large()
        self.clock.advance(2)
        self.failureResultOf(self.change, RequestTimeout)
        self.agent.reply(repair)

    def test_no_repair_follows_a_leave_because_it_could_empty_the_file(self) -> None:
        self.protocol.leave()
        self.agent.expect_request("leave")
        self.agent.reply(self.seq, error=TAGS_TOO_LARGE)
        self.assertEqual(self.agent.read_requests(), [])
        self.failureResultOf(self.change, RpcError)
