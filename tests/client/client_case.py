"""The base class for tests of `Client` in memory."""

from __future__ import annotations

import os
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import Agent, Endpoint
from txserf.client.client import Client


class ClientCase(SynchronousTestCase):
    """A test with clients of two hosts in memory."""

    def setUp(self) -> None:
        # The tests must not use an address or a key from the environment they run in.
        self.patch(
            os, "environ", {n: v for n, v in os.environ.items() if not n.startswith("SERF_")}
        )
        self.clock = Clock()
        self.hosts = [Endpoint(), Endpoint()]

    def make_client(self, hosts: Any = None, **settings: Any) -> Client:
        return Client(self.hosts if hosts is None else hosts, reactor=self.clock, **settings)

    def connect_client(self, hosts: Any = None, **settings: Any) -> tuple[Client, Agent]:
        """Return a client that is connected to the first agent, and the agent's end. The next Seq is 1."""
        client = self.make_client(hosts, **settings).connect()
        return client, self.hosts[0].accept_and_handshake()

    def error_of(
        self, waiting: Deferred[Any], kind: type[BaseException] | tuple[type[BaseException], ...]
    ) -> Any:
        """Return the error that *waiting* failed with."""
        return self.failureResultOf(waiting, *(kind if isinstance(kind, tuple) else (kind,))).value

    def disconnect(self, client: Client, *agents: Agent) -> None:
        """Disconnect, and check that no timer is left."""
        client.disconnect()
        for agent in agents:
            agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.clock.getDelayedCalls(), [])
