"""The order in which services start and stop."""

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from txserf._app.service.lifecycle import SequentialMultiService


class FakeService(Service):
    """A service that records its stop. The test decides when it has stopped."""

    def __init__(self, name: str, stopped: list[str]) -> None:
        self.setName(name)
        self._stopped = stopped
        self.stop_result: Deferred[None] = Deferred()

    def stopService(self) -> Deferred[None]:
        super().stopService()
        self._stopped.append(str(self.name))
        return self.stop_result


class SequentialMultiServiceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stopped: list[str] = []
        self.service = SequentialMultiService()
        self.children = [FakeService(name, self.stopped) for name in ("first", "second")]
        for child in self.children:
            child.setServiceParent(self.service)
        self.service.startService()

    def test_children_stop_one_by_one_in_reverse_order(self) -> None:
        first, second = self.children
        stopping = self.service.stopService()
        self.assertEqual(self.stopped, ["second"])

        second.stop_result.callback(None)
        self.assertEqual(self.stopped, ["second", "first"])
        self.assertNoResult(stopping)

        first.stop_result.callback(None)
        self.successResultOf(stopping)

    def test_a_failed_stop_does_not_affect_other_children(self) -> None:
        first, second = self.children
        second.stop_result.errback(OSError())
        first.stop_result.callback(None)
        self.successResultOf(self.service.stopService())
        self.assertEqual(self.stopped, ["second", "first"])
        self.assertEqual(len(self.flushLoggedErrors(OSError)), 1)

    def test_a_failed_start_stops_the_earlier_children(self) -> None:
        service = SequentialMultiService()
        children = [FakeService(name, self.stopped) for name in ("earlier", "failing", "later")]
        for child in children:
            child.stop_result.callback(None)
            child.setServiceParent(service)

        self.patch(children[1], "startService", lambda: service.fail(OSError()))
        self.assertRaises(OSError, service.startService)
        self.assertEqual(self.stopped, ["earlier"])
        self.assertFalse(children[2].running)
