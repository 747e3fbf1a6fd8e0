"""A view of twelve real agents, of which some die, come back and change their tags."""

from collections.abc import Iterator

import pytest
from twisted.internet.task import deferLater

from tests.helpers.agents import Agent, cluster
from tests.helpers.in_reactor import in_reactor, reactor
from tests.helpers.view_case import ChangeRecorder
from txserf import ClusterView, Serf


@pytest.fixture
def twelve_agents() -> Iterator[list[Agent]]:
    with cluster(12) as agents:
        yield agents


@in_reactor
async def test_the_view_converges_after_kills_restarts_and_tag_changes(
    twelve_agents: list[Agent],
) -> None:
    first, second, third = twelve_agents[:3]
    killed = [first, *twelve_agents[-3:]]
    serf = Serf(f"{first.rpc},{second.rpc},{third.rpc}")
    view = ClusterView(serf, resync=3.0)
    recorder = ChangeRecorder()
    view.on_change(recorder)
    await view.when_ready()
    assert list(view.members) == sorted(agent.name for agent in twelve_agents)
    assert serf.factory.open_connection is not None

    for agent in killed:  # including the first one, which the view is connected to
        agent.kill()
    for agent in twelve_agents[3:7]:
        other = Serf(agent.rpc)
        await other.set_tags({"role": "web", "of": agent.name})
        await other.close()
    web = await view.wait_for(4, role="web")
    assert [member.name for member in web] == ["n4", "n5", "n6", "n7"]
    await view.wait_for(4, status="failed")
    assert [member.name for member in view.select(status="failed")] == ["n1", "n10", "n11", "n12"]
    assert view.members["n1"].status == "failed"
    assert not view.stale

    second.kill()  # the next one, while the others start
    for agent in killed:
        agent.start(join=[third])
    second.start(join=[third])
    await view.wait_for(12)

    async with Serf(third.rpc) as fresh:
        while True:
            expected = {member.name: member for member in await fresh.members()}
            if dict(view.members) == expected and not view.stale:
                break
            await deferLater(reactor, 0.2)
    assert [str(member.status) for member in expected.values()] == ["alive"] * 12
    assert recorder.members == expected
    await view.stopService()
    await serf.close()
