"""A call from a worker thread is not supported, but its request arrives once, with a warning."""

import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from twisted.internet import tcp
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from tests.helpers.agents import Agent
from tests.helpers.in_reactor import in_reactor, reactor
from txserf import Client, Serf


@pytest.fixture
def writing_threads(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The threads that have written to a socket. With two, a duplicate is a matter of chance."""
    threads = set()
    write = tcp.Connection.writeSomeData

    def record(connection: tcp.Connection, data: bytes) -> object:
        threads.add(threading.get_ident())
        return write(connection, data)

    monkeypatch.setattr(tcp.Connection, "writeSomeData", record)
    return threads


@pytest.mark.parametrize("api", ["Serf", "Client", "SerfProtocol"])
@in_reactor
async def test_events_from_a_worker_thread_arrive_once_and_cause_a_warning(
    agent: Agent, api: str, writing_threads: set[int]
) -> None:
    async with Serf(agent.rpc) as serf, Client(agent.rpc) as client, serf.stream("user") as stream:
        await client.connect().when_connected()
        protocol = await serf.factory.when_connected()
        senders: dict[str, Callable[[str], Deferred[Any]]] = {
            "Serf": serf.event,
            "Client": lambda name: client.event(Name=name).request(),
            "SerfProtocol": lambda name: protocol.call("event", {"Name": name}),
        }
        names = [f"deploy-{number}" for number in range(20)]

        warning = "event: called from a worker thread; use reactor.callFromThread()"
        with pytest.warns(RuntimeWarning, match=re.escape(warning)):
            calls = await deferToThread(lambda: [senders[api](name) for name in names])
        for call in calls:
            await call
        assert [(await anext(stream)).as_dict()["name"] for _ in names] == names

    assert writing_threads == {threading.get_ident()}


@in_reactor
async def test_a_later_call_does_not_overtake_that_of_a_worker_thread(agent: Agent) -> None:
    async with Serf(agent.rpc) as serf, serf.stream("user") as stream:
        await deferLater(reactor, 0)  # inside the callback of a reply, no request is written
        with pytest.warns(RuntimeWarning), ThreadPoolExecutor() as pool:
            first = pool.submit(serf.event, "first").result()
        await serf.event("second")
        await first
        assert (await anext(stream)).as_dict()["name"] == "first"


@in_reactor
async def test_a_command_with_a_dedicated_connection_also_causes_the_warning(agent: Agent) -> None:
    async with Serf(agent.rpc) as serf:
        await serf.when_connected()
        with pytest.warns(RuntimeWarning, match="tags: called from"), ThreadPoolExecutor() as pool:
            changed = pool.submit(serf.set_tags, {"drain": "yes"}).result()
        await changed
