"""The state of a `Serf`, and its listeners."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from txserf import AuthenticationError, Closed, Serf, SerfState
from txserf.embedded import EmbeddedCluster


class StateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, auth_key="right")
        self.serf = Serf(self.cluster.endpoints(), auth_key="right", reactor=self.clock)
        self.states: list[SerfState] = []
        self.remove_listener = self.serf.on_state_change(self.states.append)

    def changes(self) -> list[str]:
        """Let the cluster settle, and return the states that were reported since the last time."""
        self.cluster.settle(self.clock)
        names = [state.value for state in self.states]
        self.states.clear()
        return names

    def connect(self) -> None:
        connected = self.serf.when_connected()
        self.assertEqual(self.changes(), ["connecting", "connected"])
        self.successResultOf(connected)

    def test_listening_does_not_start_it(self) -> None:
        self.assertEqual(self.changes(), [])
        self.assertIs(self.serf.state, SerfState.IDLE)

    def test_a_failover_is_reported(self) -> None:
        self.connect()
        self.cluster.fail("n1")
        self.assertEqual(self.changes(), ["connecting", "connected"])
        self.assertEqual(self.serf.connected_host, self.serf.hosts[1])

    def test_it_stays_closed_until_it_is_started_again(self) -> None:
        self.connect()
        self.serf.close()
        self.failureResultOf(self.serf.when_connected(), Closed)
        self.assertEqual(self.changes(), ["closed"])
        self.serf.startService()
        self.assertEqual(self.changes(), ["connecting", "connected"])

    def test_it_can_be_started_while_it_closes(self) -> None:
        self.connect()
        self.serf.close()
        self.serf.startService()
        self.assertEqual(self.changes(), ["closed", "connecting", "connected"])

    def test_after_a_refused_rpc_key_the_next_call_tries_again(self) -> None:
        self.serf.factory.auth_key = "wrong"
        members = self.serf.members()
        self.assertEqual(self.changes(), ["connecting", "failed"])
        self.failureResultOf(members, AuthenticationError)
        self.serf.factory.auth_key = "right"
        self.connect()

    def test_a_removed_listener_does_not_even_receive_earlier_changes(self) -> None:
        self.serf.startService()
        self.remove_listener()
        self.remove_listener()
        self.assertEqual(self.changes(), [])

    def test_a_listener_that_fails_is_logged_and_called_again(self) -> None:
        self.serf.on_state_change(lambda state: 1 / 0)
        self.connect()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_a_log_stream_is_not_active_during_an_outage(self) -> None:
        lines = self.serf.monitor()
        self.connect()
        self.assertTrue(lines.is_active)
        self.cluster.fail("n1")
        self.cluster.fail("n2")
        self.assertEqual(self.changes(), ["connecting"])
        self.assertFalse(lines.is_active)
