"""
Measure the share of a core that an idle view costs: ``python -m benchmarks.idle_view``.

Ten simulated minutes pass on a ``Clock``. The CPU time includes the prepared answers of the agent,
but no socket.
"""

from __future__ import annotations

import random
import time

import txserf
from benchmarks.decoding import connect_to_fake_agent, time_receiving
from tests.fakes import MEMBER, reply
from txserf._core.rpc import codec

SECONDS = 600
TAGS = {"role": "web", "zone": "eu-west-1a", "version": "1.24.3", "http": "8080"}
STATS = {"agent": {"name": "node-000000"}, "serf": {"health_score": "0"}, "tags": TAGS}


def idle_share(size: int) -> float:
    """Return the CPU seconds that a view of *size* members needs per second."""
    members = [{**MEMBER, "Name": f"node-{number:06}", "Tags": TAGS} for number in range(size)]
    random.shuffle(members)  # agents do not sort them
    body = codec.pack({"Members": members})
    serf, agent = connect_to_fake_agent(txserf.Serf)
    view = txserf.ClusterView(serf)
    view.startService()

    start = time.process_time()
    for _ in range(SECONDS):
        for request in agent.read_requests():
            time_receiving(agent.protocol.dataReceived, reply(request.seq) + body)
        for request in agent.read_requests():
            agent.reply(request.seq, STATS)
        serf.clock.advance(1)
    elapsed = time.process_time() - start

    assert len(view.members) == size
    assert not view.stale
    return elapsed / SECONDS


if __name__ == "__main__":
    for size in (100, 1000, 10_000):
        print(f"an idle view of {size:,} members: {idle_share(size):.3%} of a core")
