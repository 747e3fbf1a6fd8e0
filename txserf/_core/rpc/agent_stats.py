"""
The reply to ``stats``, parsed. No other module of the client knows its keys.

They are those of ``Agent.Stats`` in Serf's ``cmd/serf/command/agent/agent.go``, and of
``Serf.Stats`` in ``serf/serf.go``.
"""

from collections.abc import Mapping

import attrs

from txserf._core.rpc.filters import EventFilter, read_element
from txserf.errors import ProtocolError

# Serf's numbers have 64 bits. `int` would raise an error for thousands of digits.
_MAX_DIGITS = 20


@attrs.frozen(kw_only=True)
class AgentStats:
    """
    What an agent reports about itself. A value that is missing or malformed has its default.

    :ivar node: the name of the agent's node.
    :ivar tags: the tags of that node.
    :ivar members: how many members the agent lists, including its own node.
    :ivar failed: how many of them have failed.
    :ivar left: how many of them have left.
    :ivar health_score: from 0 for healthy to 7. It grows while the agent's probes get no answer.
    :ivar member_clock: the LTime of the agent's next join or leave.
    :ivar event_clock: the LTime of the agent's next user event.
    :ivar event_queue: how many user events the agent still has to gossip.
    :ivar has_queued_events: whether it reports any, even if their number is malformed.
    :ivar scripts: the filters of its ``-event-handler`` scripts, except for those of a reload.
    :ivar is_embedded: whether it is an agent of `txserf.embedded`.
    """

    node: str | None = None
    tags: Mapping[str, str] = attrs.Factory(dict)
    members: int | None = None
    failed: int | None = None
    left: int | None = None
    health_score: int = 0
    member_clock: int | None = None
    event_clock: int | None = None
    event_queue: int | None = None
    has_queued_events: bool = False
    scripts: tuple[EventFilter, ...] = ()
    is_embedded: bool = False

    def require_node(self) -> str:
        """Return `node`, or raise `ProtocolError` if the agent has not reported it."""
        if self.node is None:
            raise ProtocolError("stats: the agent does not report the name of its node")
        return self.node


def parse_stats(reply: Mapping[str, object]) -> AgentStats:
    """Parse the result of `Serf.stats`, or the body of a raw reply. This never fails."""
    serf = _read_section(reply, "serf")
    return AgentStats(
        node=_read_section(reply, "agent").get("name"),
        tags=_read_section(reply, "tags"),
        members=_parse_number(serf.get("members")),
        failed=_parse_number(serf.get("failed")),
        left=_parse_number(serf.get("left")),
        health_score=_parse_number(serf.get("health_score")) or 0,
        member_clock=_parse_number(serf.get("member_time")),
        event_clock=_parse_number(serf.get("event_time")),
        event_queue=_parse_number(serf.get("event_queue")),
        has_queued_events=serf.get("event_queue", "0") != "0",
        # Use only the keys (TYPE:NAME), because the values are command lines that may have secrets.
        scripts=tuple(map(read_element, sorted(_read_section(reply, "event_handlers")))),
        is_embedded=_read_section(reply, "runtime").get("version") == "txserf.embedded",
    )


def _read_section(reply: Mapping[str, object], name: str) -> dict[str, str]:
    """Return the values of a section as text. In a raw reply, they can have any type."""
    section = reply.get(name)
    if not isinstance(section, Mapping):
        return {}
    return {str(key): str(value) for key, value in section.items() if value is not None}


def _parse_number(text: str | None) -> int | None:
    if text is None or not text.isdecimal() or len(text) > _MAX_DIGITS:
        return None
    return int(text)
