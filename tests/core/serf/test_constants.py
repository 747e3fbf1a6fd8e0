"""A constant is read when it is used, and an argument always beats it."""

import math
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import Endpoint
from tests.helpers.loop_cases import case
from txserf import Client, Host, RequestTimeout, Serf, SerfClientFactory, constant


class ConstantTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.endpoint = Endpoint()

    def seconds_until_heartbeat(self, client_class: Any, **settings: Any) -> float:
        """Create a client, then set the constant to 5 seconds, and connect."""
        self.patch(constant, "HEARTBEAT", 30.0)
        self.clock = Clock()
        client = client_class([self.endpoint], reactor=self.clock, **settings)
        self.patch(constant, "HEARTBEAT", 5.0)
        getattr(client, "factory", client).start()
        agent = self.endpoint.accept_and_handshake()
        while not agent.read_requests():
            self.clock.advance(1)
        return self.clock.seconds()

    def test_a_changed_heartbeat_counts_unless_there_is_an_argument(self) -> None:
        for client_class in (Serf, Client, SerfClientFactory):
            self.assertEqual(self.seconds_until_heartbeat(client_class), 5, client_class)
            self.assertEqual(self.seconds_until_heartbeat(client_class, heartbeat=None), 5)
            for seconds in (2.0, 30.0):
                seen = self.seconds_until_heartbeat(client_class, heartbeat=seconds)
                self.assertEqual(seen, seconds, client_class)

    def test_with_several_hosts_only_the_default_heartbeat_is_shorter(self) -> None:
        for heartbeat, expected in ((None, 3), (30, 30)):
            with case(heartbeat):
                clock = Clock()
                hosts = [self.endpoint, Endpoint()]
                SerfClientFactory(hosts, reactor=clock, heartbeat=heartbeat).start()
                agent = self.endpoint.accept_and_handshake()
                while not agent.read_requests():
                    clock.advance(1)
                self.assertEqual(clock.seconds(), expected)

    def test_a_changed_timeout_counts_unless_there_is_an_argument(self) -> None:
        default = Serf([self.endpoint], reactor=self.clock)
        explicit = Serf([self.endpoint], reactor=self.clock, timeout=10.0)
        client = Client([self.endpoint], reactor=self.clock)
        self.patch(constant, "SERF_TIMEOUT", 1.0)
        calls = default.members(), client.when_connected(), explicit.members()
        self.clock.advance(1.5)
        self.failureResultOf(calls[0], RequestTimeout)
        self.failureResultOf(calls[1], RequestTimeout)
        self.assertNoResult(calls[2])

    def test_a_changed_connect_timeout_counts(self) -> None:
        serf = Serf([self.endpoint], reactor=self.clock)
        self.patch(constant, "CONNECT_TIMEOUT", 1.0)
        serf.startService()
        self.clock.advance(1)
        self.assertEqual(self.endpoint.cancelled, 1)

    def test_an_invalid_timeout_is_refused_immediately(self) -> None:
        timeouts = [name for name in vars(constant) if name.endswith("_TIMEOUT")]
        for name in ("HEARTBEAT", *timeouts):
            self.patch(constant, name, math.inf)
            for value in (None, 0, "5"):
                with case(name, value), self.assertRaisesRegex(ValueError, "math.inf"):
                    setattr(constant, name, value)

    def test_a_changed_default_host_counts(self) -> None:
        self.patch(constant, "DEFAULT_HOST", "127.0.0.2")
        self.patch(constant, "DEFAULT_PORT", 7400)
        self.assertEqual(Host().label, "127.0.0.2:7400")
