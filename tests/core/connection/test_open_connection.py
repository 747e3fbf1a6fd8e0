"""A task that polls the agent ends with its connection."""

from twisted.internet.defer import Deferred

from tests.helpers.serf_case import SerfCase
from txserf._core.serf.serf import parts_of
from txserf.errors import Closed


class OpenConnectionTests(SerfCase):
    def setUp(self) -> None:
        super().setUp()
        connection = parts_of(self.serf).session.shared_connection
        assert connection is not None
        self.connection = connection

    def test_stats_fails_instead_of_hanging_after_the_connection_is_lost(self) -> None:
        self.agent.lose()
        self.failureResultOf(self.connection.stats(), Closed)

    def test_a_sleep_leaves_no_timer_while_the_socket_is_still_closing(self) -> None:
        sleeping = Deferred.fromCoroutine(self.connection.sleep(77))
        self.serf.close()
        self.clock.advance(0)
        self.assertNotIn(77, [call.getTime() for call in self.clock.getDelayedCalls()])
        self.assertNoResult(sleeping)

        self.agent.finish_closing()
        self.failureResultOf(sleeping, Closed)
