"""``async with`` for views, streams and routers in a Twisted program."""

from twisted.internet.defer import Deferred

from tests.helpers.router_case import RouterCase
from txserf import ClusterView, RequestTimeout, SerfState


class AsyncWithTests(RouterCase):
    def test_everything_works_in_the_block_and_only_the_serf_remains(self) -> None:
        self.router.query("load")(lambda _: "0.31")

        async def program() -> None:
            async with (
                ClusterView(self.serf) as view,
                self.serf.stream("user") as events,
                self.serf.handling(self.router) as service,
            ):
                self.assertIn("n1", view.members)
                result = await self.serf.query("load", expect=1)
                self.assertEqual(result.responses, {"n1": b"0.31"})
            self.assertFalse(view.running or events.is_active or service.running)

        finished = Deferred.fromCoroutine(program())
        self.cluster.settle(self.clock)
        self.successResultOf(finished)
        self.assertIs(self.serf.state, SerfState.CONNECTED)

    def test_a_router_stops_if_its_block_cannot_begin(self) -> None:
        self.router.query("load")(lambda _: "0.31")
        self.cluster.fail("n1")
        service = self.serf.handling(self.router)
        entered = Deferred.fromCoroutine(service.__aenter__())
        self.clock.pump([1] * 11)
        self.failureResultOf(entered, RequestTimeout)
        self.assertFalse(service.running)
