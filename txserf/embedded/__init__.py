"""
A simulated Serf cluster in this process, for tests and first steps.

Its agents answer Serf's RPC like real ones, in memory or over TCP. The gossip between them is
simulated. Each of these layers uses only those below it:

- ``cluster`` and ``agent`` are the public classes.
- ``server`` reads requests, and ``rpc`` executes them.
- ``agent_process`` is a running agent, with its log, its events and its connections.
- ``network`` carries messages between nodes, and ``failure_detector`` reports unreachable ones.
- ``node`` and ``membership`` are a node and what it knows about its cluster.
"""

from __future__ import annotations

from txserf.embedded._agent import EmbeddedAgent
from txserf.embedded._cluster import EmbeddedCluster
from txserf.embedded._keyring import Keyring

__all__ = ["EmbeddedAgent", "EmbeddedCluster", "Keyring"]
