"""Reads the name and tags of the agent's own node, which scripts find in their environment."""

from collections.abc import Mapping

import attrs

from txserf._core.connection.hosts import Host
from txserf._core.rpc.agent_stats import AgentStats, parse_stats
from txserf._core.serf.serf import Serf
from txserf._support.processes import ScriptFailed
from txserf._support.reasons import reason_text
from txserf.errors import SerfError

# Seconds for which a script waits for the current tags.
_STATS_TIMEOUT = 2.0


@attrs.frozen
class LocalNode:
    """The name and tags of the agent's own node, its host, and all hosts of the `Serf`."""

    name: str
    tags: Mapping[str, str]
    agent: Host | None = attrs.field(default=None, eq=False)
    hosts: tuple[Host, ...] = attrs.field(default=(), eq=False)  # their RPC keys are hidden, too


class LocalNodeCache:
    """The agent's node, whose last known state is used while the agent is unreachable."""

    def __init__(self, serf: Serf) -> None:
        self._serf = serf
        self._node: LocalNode | None = None

    async def get(self) -> LocalNode:
        """Return the node. Raise `ScriptFailed` if no agent has ever answered."""
        if self._node is not None and self._serf.why_disconnected is not None:
            return self._node
        try:
            return self.update(parse_stats(await self._serf.stats(timeout=_STATS_TIMEOUT)))
        except SerfError as error:
            if self._node is None:
                message = f"not started: the agent's name is unknown: {reason_text(error)}"
                raise ScriptFailed(message) from None
            return self._node

    def update(self, stats: AgentStats) -> LocalNode:
        """Remember and return the node from a reply to ``stats`` that has just arrived."""
        self._node = LocalNode(stats.node or "", stats.tags, self._serf.connected_host)
        return self._node
