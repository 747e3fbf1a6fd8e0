"""The functions that `EmbeddedAgent.handle_query` registers."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from tests.helpers.cluster_case import RPCTestCase
from txserf._core.rpc.model import QueryEvent
from txserf.embedded import EmbeddedCluster


class HandlerTests(RPCTestCase):
    def answers(self, cluster: EmbeddedCluster, **query: Any) -> list[tuple[str, Any]]:
        client = self.connect(cluster)
        replies = self.call(client, "query", {"Name": "load", "Payload": b"1m", **query}, wait=2)
        responses = [reply for reply in replies if reply.get("Type") == "response"]
        return [(response["From"], response["Payload"]) for response in responses]

    def test_a_handler_returns_bytes_text_or_none(self) -> None:
        cluster = self.cluster(4)
        seen: list[QueryEvent] = []
        cluster.agents["n1"].handle_query("load", lambda event: b"\xff")
        cluster.agents["n2"].handle_query("load", lambda event: "0.31é")
        cluster.agents["n3"].handle_query("load", seen.append)
        cluster.agents["n4"].handle_query("load", lambda event: b"no")
        cluster.agents["n4"].handle_query("load", None)
        self.assertEqual(sorted(self.answers(cluster)), [("n1", b"\xff"), ("n2", "0.31é".encode())])
        (event,) = seen
        self.assertEqual(event.name, "load")
        self.assertEqual(event.payload, b"1m")
        self.assertEqual(event.ltime, 1)

    def test_an_answer_may_come_later(self) -> None:
        cluster = self.cluster(2)
        later: Deferred[bytes | str | None] = Deferred()
        self.clock.callLater(0.5, later.callback, b"later")

        async def load(event: QueryEvent) -> bytes:
            return event.payload * 2

        cluster.agents["n1"].handle_query("load", lambda event: later)
        cluster.agents["n2"].handle_query("load", load)
        self.assertEqual(self.answers(cluster), [("n2", b"1m1m"), ("n1", b"later")])

    def test_a_coroutine_may_return_a_deferred_of_its_answer(self) -> None:
        async def load(event: QueryEvent) -> Any:
            return deferLater(self.clock, 0.5, lambda: b"later")

        cluster = self.cluster(1)
        cluster.agents["n1"].handle_query("load", load)
        self.assertEqual(self.answers(cluster), [("n1", b"later")])

    def test_a_failing_handler_is_logged_and_sends_no_answer(self) -> None:
        cluster = self.cluster(2)

        def raise_error(event: QueryEvent) -> None:
            raise ZeroDivisionError

        def return_number(event: QueryEvent) -> Any:
            return 3

        cluster.agents["n1"].handle_query("load", raise_error)
        cluster.agents["n2"].handle_query("load", return_number)
        self.assertEqual(self.answers(cluster), [])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        (failure,) = self.flushLoggedErrors(TypeError)
        self.assertIn("returned int", failure.getErrorMessage())

    def test_a_handler_can_call_respond_instead_of_returning(self) -> None:
        cluster = self.cluster(1)

        def load(event: QueryEvent) -> bytes:
            event.respond("first")
            return b"second"

        cluster.agents["n1"].handle_query("load", load)
        self.assertEqual(self.answers(cluster), [("n1", b"first")])
        self.assertIn("response already sent", "\n".join(cluster.agents["n1"].log))
