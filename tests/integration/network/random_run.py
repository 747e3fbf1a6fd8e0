"""
Cause random faults while events are sent, record what every node sees, and check that.

There are seven agents, with the lan profile and without snapshots. Four nodes run ``txserf run``
with only their own agent, and ``history.py`` has the rules by which they are checked. A fifth node
runs it with three hosts. That service must not handle an event twice, and must work at the end.

The faults are the isolation of one node, partitions, 10 to 60 % packet loss, one-way loss, crashes,
rolling restarts, and restarts during a partition. ``--seed`` repeats those of an earlier run. After
``--minutes``, the current fault is still completed.

Every agent has a slow script of its own. After every fault, ``txserf events`` is stopped while such
a script runs, which must not make the agent panic.
"""

import contextlib
import itertools
import random
import signal
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import msgspec

from tests.integration.network.history import (
    MAX_LAG,
    RECONNECT_TIME,
    History,
    Sample,
    find_violations,
    lags,
    payloads,
    repeated_events,
)
from tests.integration.network.lab import ALL_TRAFFIC, Lab, Node, wait_until

# This many nodes run txserf with only their own agent. One more service uses all other agents.
LOCAL_SERVICES = 4


def log(text: str) -> None:
    print(f"{time.time():.0f} {text}")


class Faults:
    """The faults of a run. The seed determines their order, their nodes and their duration."""

    def __init__(self, lab: Lab, seed: int) -> None:
        self.lab = lab
        self.random = random.Random(seed)
        self.isolations: dict[Node, list[tuple[float, float]]] = defaultdict(list)

    def run(self, minutes: float) -> None:
        end = time.monotonic() + 60 * minutes
        faults = [
            self.isolation,
            self.partition,
            self.packet_loss,
            self.one_way_loss,
            self.rolling_upgrade,
            self.crashes,
            self.restart_in_partition,
        ]
        while True:
            self.random.shuffle(faults)
            for fault in faults:
                fault()
                self.recover()
                self.end_stream_during_script()
                self.lab.check_no_panic()
                if time.monotonic() > end:
                    return

    def recover(self) -> None:
        log("healing")
        self.lab.heal()
        time.sleep(RECONNECT_TIME)
        wait_until(self.rejoin)
        time.sleep(MAX_LAG + 3)  # What txserf has missed now stays wrong for long enough to count.

    def rejoin(self) -> bool:
        """Help agents that have not found each other yet, because they can take minutes."""
        if self.lab.converged():
            return True
        for node, other in itertools.pairwise(self.lab.nodes):
            node.join(other)
        time.sleep(2)
        return False

    def end_stream_during_script(self) -> None:
        node = self.random.choice(self.lab.nodes)
        log(f"end of a stream during the script of {node}")
        (node.folder / "events.log").unlink(missing_ok=True)
        command = ["txserf", "events", "query", f"--agent={node.address}"]
        with node.spawn("events.log", sys.executable, "-m", *command) as events:
            try:
                wait_until(lambda: "-event-handler" in node.log("events.log"))  # its warning
                node.rpc("query", {"Name": "slow", "FilterNodes": [node.name]})
            finally:
                events.terminate()
        assert events.returncode == 128 + signal.SIGTERM, node.log("events.log")

    def choose(self, *, at_least: int, at_most: int) -> list[Node]:
        return self.random.sample(self.lab.nodes, self.random.randint(at_least, at_most))

    def isolation(self) -> None:
        node = self.random.choice(self.lab.nodes[:LOCAL_SERVICES])
        log(f"isolation of {node}")
        self.lab.partition([node], ALL_TRAFFIC)
        start = time.time()
        time.sleep(self.random.uniform(40, 90))
        self.isolations[node].append((start, time.time()))

    def partition(self) -> None:
        side = self.choose(at_least=2, at_most=3)
        log(f"partition of {side}")
        self.lab.partition(side, ALL_TRAFFIC)
        time.sleep(self.random.uniform(1, 60))

    def packet_loss(self) -> None:
        percent = self.random.randint(10, 60)
        log(f"loss of {percent} % of all packets")
        self.lab.drop(self.lab.nodes, self.lab.nodes, ALL_TRAFFIC, percent)
        time.sleep(self.random.uniform(20, 40))

    def one_way_loss(self) -> None:
        sources = self.choose(at_least=1, at_most=len(self.lab.nodes) - 1)
        log(f"one-way loss from {sources} to the others")
        self.lab.drop(sources, self.lab.others(sources), ALL_TRAFFIC)
        time.sleep(self.random.uniform(10, 50))

    def rolling_upgrade(self) -> None:
        nodes = self.choose(at_least=4, at_most=len(self.lab.nodes))
        log(f"rolling restart of {nodes}")
        self.lab.rolling_restart(nodes, signal.SIGINT, interval=self.random.uniform(0.5, 1.5))

    def crashes(self) -> None:
        nodes = self.choose(at_least=1, at_most=2)
        log(f"crash of {nodes}")
        for node in nodes:
            node.stop_agent()
        time.sleep(self.random.uniform(0, 30))
        for node in nodes:
            node.start_agent(join=self.lab.nodes)

    def restart_in_partition(self) -> None:
        side = self.choose(at_least=2, at_most=2)
        log(f"partition and restart of {side}")
        self.lab.partition(side)
        for node in side:
            node.stop_agent()
        for node in side:
            node.start_agent(join=side)
        time.sleep(self.random.uniform(30, 80))


def send_events(nodes: list[Node], stopped: threading.Event) -> int:
    """Send numbered events from all nodes in turn, and return how many the agents accepted."""
    accepted = 0
    for number, node in enumerate(itertools.cycle(nodes)):
        if stopped.wait(2):
            break
        with contextlib.suppress(ConnectionError):  # Its agent is down.
            node.send_event(f"e{number}")
            accepted += 1
    return accepted


def record_samples(node: Node, stopped: threading.Event) -> list[Sample]:
    samples = []
    while not stopped.wait(0.5):
        try:
            members = node.members()
            health_score = node.health_score()
        except ConnectionError:  # The agent is down. txserf, however, always has to answer.
            continue
        samples.append(Sample(time.time(), members, health_score, node.view(), node.file()))
    return samples


def print_figures(node: Node, history: History) -> None:
    handled = len(payloads(history.txserf_calls))
    by_agent = payloads(history.agent_calls)
    distinct = len(set(by_agent))
    repeats = len(by_agent) - distinct
    print(f"{node}: txserf handled {handled} events, the agent {distinct} and {repeats} repeats")
    missed = set(by_agent) - set(payloads(history.txserf_calls))
    print(f"{node}: txserf missed {len(missed)} of the agent's events")
    longest = ", ".join(f"{part} {lag.seconds:.1f} s" for part, lag in lags(history).items())
    print(f"{node}: longest lag in {len(history.samples)} samples: {longest}")


def random_run(lab: Lab, minutes: float, seed: int) -> None:
    log(f"seed {seed}")
    nodes = lab.start_cluster(7, agent_handlers=LOCAL_SERVICES)
    local_nodes = nodes[:LOCAL_SERVICES]
    failover_node, *fallbacks = nodes[LOCAL_SERVICES:]
    for node in local_nodes:
        node.start_service()
    failover_node.start_service(fallbacks)

    faults = Faults(lab, seed)
    stopped = threading.Event()
    with ThreadPoolExecutor(len(lab.nodes)) as pool:
        sent = pool.submit(send_events, lab.nodes, stopped)
        samples = {node: pool.submit(record_samples, node, stopped) for node in local_nodes}
        try:
            faults.run(minutes)
        finally:
            stopped.set()
    log(f"{sent.result()} events were sent")
    time.sleep(MAX_LAG)  # txserf finishes the events that the agents have handled so far.

    broken = []
    for node in local_nodes:
        history = History(
            samples=samples[node].result(),
            agent_calls=node.calls("agent"),
            txserf_calls=node.calls("txserf"),
            agent_downtimes=list(zip(node.agent_stopped, node.agent_started[1:], strict=True)),
            isolations=faults.isolations[node],
        )
        (node.folder / "history.json").write_bytes(msgspec.json.encode(history))
        print_figures(node, history)
        broken += [f"{node}: {promise}" for promise in find_violations(history)]

    # No single agent has the history of a service that fails over, so less can be checked.
    print(f"{failover_node}: txserf handled {len(failover_node.handled())} events with failover")
    repeated = repeated_events(failover_node.calls("txserf"))
    if repeated:
        broken.append(f"{failover_node}: handled twice: {repeated}")
    assert not broken, "broken promises:\n" + "\n".join(broken)
    failover_node.send_event("last")
    wait_until(lambda: "last" in failover_node.handled())
    wait_until(lambda: failover_node.file() == failover_node.alive(), timeout=MAX_LAG)
