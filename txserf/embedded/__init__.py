"""
A simulated Serf cluster in this process, for tests and first steps.

Its agents answer Serf's RPC like real ones, in memory or over TCP. The gossip between them is
simulated. Each of these layers uses only those below it:

- ``_cluster.py`` and ``_agent.py`` have the public classes.
- ``_server.py`` reads requests, and ``_rpc.py`` executes them.
- ``_agent_process.py`` is a running agent, with its log, its events and its connections.
- ``_network.py`` carries messages, and ``_failure_detector.py`` reports unreachable nodes.
- ``_node.py`` and ``_membership.py`` are a node and what it knows about its cluster.
"""

from txserf.embedded._agent import EmbeddedAgent
from txserf.embedded._cluster import EmbeddedCluster
from txserf.embedded._keyring import Keyring

__all__ = ["EmbeddedAgent", "EmbeddedCluster", "Keyring"]
