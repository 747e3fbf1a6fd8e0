"""Real agents write their members in the form that the fast path of ``members()`` expects."""

from collections.abc import Iterator

import pytest

import txserf
from tests.helpers.agents import Agent, cluster
from tests.helpers.in_reactor import in_reactor
from txserf._core.rpc import member_list


@pytest.fixture
def agent() -> Iterator[Agent]:
    """An agent with three tags, whose peer has none."""
    with cluster(2, tags=[{"role": "web", "zone": "a", "port": "80"}], profile="lan") as agents:
        yield agents[0]


@in_reactor
async def test_unchanged_members_are_reused(agent: Agent) -> None:
    async with txserf.Serf(agent.rpc) as serf:
        for _ in range(member_list._LISTS_BEFORE_REMEMBERING):
            await serf.members()
        first, second = await serf.members()

        # The agent shuffles the tags every time.
        for status in [None, "alive"] * 10:
            members = await serf.members(status=status)
            assert members[0] is first
            assert members[1] is second
