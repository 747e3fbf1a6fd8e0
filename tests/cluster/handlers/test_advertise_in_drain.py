"""Tags that a program advertises while its handlers finish at the reactor's shutdown."""

from tests.helpers.fakes import StoppableClock
from tests.helpers.router_case import RouterCase


class DrainTests(RouterCase):
    clock_class = StoppableClock
    clock: StoppableClock

    def begin_drain(self) -> None:
        pending = self.add_slow_handler()
        service = self.bind()
        self.clock.addSystemEventTrigger("before", "shutdown", service.stopService)
        self.send("job")
        self.addCleanup(pending[0].callback, None)
        self.clock.begin_shutdown()
        self.advance(0.5)

    def test_a_withdrawn_tag_does_not_return_and_its_job_does_not_fail(self) -> None:
        self.serf.advertise({"load": "1"})
        self.begin_drain()

        advertisement = self.serf.advertise({"load": "2"})
        waiting = advertisement.when_set()
        self.advance(2.0)
        self.assertEqual(self.cluster.agents["n1"].tags, {})
        self.successResultOf(waiting)
        self.assertEqual(advertisement.tags, {"load": "2"})

    def test_a_job_that_is_already_waiting_for_its_tag_does_not_fail(self) -> None:
        pending = self.add_slow_handler()
        self.bind()
        self.send("job")
        self.addCleanup(pending[0].callback, None)
        waiting = self.serf.advertise({"load": "1"}).when_set()
        self.clock.begin_shutdown()
        self.advance(2.0)
        self.successResultOf(waiting)
        self.assertEqual(self.cluster.agents["n1"].tags, {})

    def test_the_first_advertisement_of_a_program_sets_nothing_either(self) -> None:
        self.begin_drain()
        self.serf.advertise({"load": "1"})
        self.advance(2.0)
        self.assertEqual(self.cluster.agents["n1"].tags, {})

    def test_a_loop_that_only_advertises_cannot_block_the_reactor(self) -> None:
        self.serf.advertise({"load": "1"})
        self.begin_drain()
        self.assertNoResult(self.serf.advertise({"load": "2"}).when_set())
