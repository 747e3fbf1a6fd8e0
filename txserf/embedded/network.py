"""The simulated network: which nodes reach each other, and how long messages take."""

from __future__ import annotations

import ipaddress
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING

from txserf.embedded.membership import MembershipState
from txserf.embedded.scheduler import Entry, Scheduler
from txserf.rpc.model import Coordinate, MemberStatus

if TYPE_CHECKING:
    from txserf.embedded.process import AgentProcess

_DIMENSIONS = 8
_SPREAD = 0.0002  # in seconds, as between machines in the same rack
_LEAST_HEIGHT = 1e-05  # the same value as in Serf

#: The coordinate of a node that was not measured yet.
UNMEASURED = Coordinate((0.0,) * _DIMENSIONS)

#: Seconds after its start at which a node has a coordinate.
PROBE_INTERVAL = 1.0

# Seconds after a short partition until nodes exchange what they missed. Real agents need up to 30.
_PUSH_PULL_DELAY = 2.0

# The health scores that real agents had at their first failed peer (Serf 0.9.4, eight nodes).
_SCORE_ISOLATED = 7
_SCORE_MINORITY = 6

# With two or three nodes, a real agent fails its peers before its score can grow any further.
_SCORE_ISOLATED_IN_TINY_CLUSTER = 2


class SimulatedHost:
    """
    An agent's place in the network, which remains when its process ends.

    :param address: the address of its gossip.
    :param rng: chooses its coordinate, which determines how long its messages take.
    :ivar latency: seconds that are added to each round trip with this node.
    :ivar incarnation: the number of its latest record.
    :ivar node: the process of the agent, or None while it is not running.
    :ivar stopped_at: the time at which the process ended.
    """

    def __init__(
        self, name: str, address: ipaddress.IPv4Address, port: int, rng: random.Random
    ) -> None:
        self.name = name
        self.address = address
        self.port = port
        self.latency: float = 0.0
        self.incarnation: int = 0
        self.node: AgentProcess | None = None
        self.stopped_at: float
        self._vec = tuple(rng.uniform(-_SPREAD, _SPREAD) for _ in range(_DIMENSIONS))
        self._error = rng.uniform(0.05, 0.3)

    @property
    def coordinate(self) -> Coordinate:
        """The coordinate that agents measure."""
        return Coordinate(self._vec, error=self._error, height=_LEAST_HEIGHT + self.latency)

    def delay_to(self, other: SimulatedHost) -> float:
        """Return how long a message to *other* takes, in seconds."""
        return 0.0 if other is self else self.coordinate.distance_to(other.coordinate) / 2

    @property
    def silent_since(self) -> float | None:
        """The time at which the agent was paused or ended, or None while it answers."""
        return self.stopped_at if self.node is None else self.node.frozen_at


class Network:
    """
    The network of all nodes.

    :param reactor: the source of time. None: the global reactor.
    :param seed: the seed for random values. None: every run is different.
    :ivar seats: the seats of all agents by name, including those that are not running.
    :ivar detection: seconds until an unreachable node counts as failed.
    :ivar home: the pool that new nodes join.
    :ivar watched: the nodes that have had clients, and therefore have separate knowledge.
    """

    def __init__(self, reactor: object | None, seed: int | None) -> None:
        self.scheduler: Scheduler = Scheduler(reactor)
        self.rng: random.Random = random.Random(seed)
        self.seats: dict[str, SimulatedHost] = {}
        self.home: MembershipState = MembershipState()
        self.detection: float = 1.0
        self.watched: dict[AgentProcess, None] = {}
        self._sides: dict[str, tuple[str, ...]] = {}
        self._cut_at: float
        self._next_sweep: Entry | None = None

    # -- seats

    def node_at(self, host: str, port: int) -> AgentProcess | None:
        """Return the running node whose gossip has this address, or None."""
        for seat in self.seats.values():
            if (str(seat.address), seat.port) == (host, port):
                return seat.node
        return None

    def nodes_of(self, pool: MembershipState) -> Iterable[AgentProcess]:
        """Return the running nodes of a pool."""
        for seat in tuple(self.seats.values()):
            if seat.node is not None and seat.node.pool is pool:
                yield seat.node

    def started(self, node: AgentProcess) -> None:
        """Connect a new process to the network."""
        seat: SimulatedHost = node.seat
        seat.node = node
        seat.incarnation += 1

    def ended(self, node: AgentProcess) -> None:
        """Disconnect a process that has ended."""
        self.watched.pop(node, None)
        seat: SimulatedHost = node.seat
        seat.node, seat.stopped_at = None, self.scheduler.seconds()
        self.look_for_the_unreachable()

    # -- messages

    def connected(self, one: AgentProcess, other: AgentProcess) -> bool:
        """Return whether two nodes are on the same side of a partition."""
        return self._sides.get(one.name) == self._sides.get(other.name)

    def send(self, sender: AgentProcess, target: AgentProcess, call: Callable[[], None]) -> None:
        """Send a message: call *call* when it arrives at *target*, if it does."""
        if not sender.running or not self.connected(sender, target):
            return
        delay = sender.seat.delay_to(target.seat)
        self.scheduler.later(delay, lambda: target.receive(call))

    def send_to_all(self, sender: AgentProcess, call: Callable[[AgentProcess], None]) -> None:
        """Send a message to all nodes of the pool, including *sender*."""
        for target in self.nodes_of(sender.pool):
            self.send(sender, target, partial(call, target))

    def broadcast(self, sender: AgentProcess, message: Callable[[MembershipState], None]) -> None:
        """Send a message to all nodes of the pool, except *sender*."""
        message(sender.pool)
        for target in tuple(self.watched):
            if target is not sender and target.pool is sender.pool:
                self.send(sender, target, lambda target=target: message(target.knowledge))  # type: ignore[misc]

    # -- coordinates

    def coordinate(self, node: AgentProcess, name: str) -> Coordinate | None:
        """Return the coordinate of node *name* if *node* knows it, or None."""
        if name not in node.knowledge.members:
            return None
        seat = self.seats[name]
        started_at = max(node.started_at, (seat.node or node).started_at)
        if self.scheduler.seconds() - started_at >= PROBE_INTERVAL:
            return seat.coordinate
        return UNMEASURED if name == node.name else None

    def partition(self, sides: Iterable[tuple[str, ...]]) -> None:
        """Separate the nodes of different sides. All others form one more side."""
        if self._sides:
            self.scheduler.later(_PUSH_PULL_DELAY, self._push_pull)
        self._sides = {name: side for side in sides for name in side}
        self._cut_at = self.scheduler.seconds()
        self.reunite()
        self.look_for_the_unreachable()

    def heal(self) -> None:
        """Connect all nodes again."""
        self._sides = {}
        self.reunite()
        self.scheduler.later(_PUSH_PULL_DELAY, self._push_pull)

    def _push_pull(self) -> None:
        """Deliver what was lost in a partition that was too short to fail anybody."""
        for node in tuple(self.watched):
            if not self._sides:
                node.receive(partial(node.knowledge.merge, node.pool))
                continue
            for other in self.watched:  # The pool also knows what happens on the other sides.
                if other is not node and other.pool is node.pool and not other.frozen:
                    self._catch_up(node, other)

    # -- failures

    def look_for_the_unreachable(self) -> None:
        """Report unreachable nodes as failed, after the time for failure detection."""
        self.scheduler.later(self.detection, self._sweep)

    def last_failure_time(self) -> float:
        """Return the time at which the last unreachable node will be reported, or else now."""
        times = [time for time, _, _ in self._suspicions()]
        return max(times, default=self.scheduler.seconds())

    def health_score(self, node: AgentProcess) -> int:
        """Return memberlist's health score of a node: 0 is healthy, and 7 reaches nobody."""
        knowledge = node.knowledge
        suspects = self._failure_times(node)
        statuses = (member.status for member in knowledge.members.values())
        if MemberStatus.FAILED in statuses:
            reachable = knowledge.present.keys() - suspects.keys()
            if reachable == {node.name}:
                if len(knowledge.members) <= 3:
                    return _SCORE_ISOLATED_IN_TINY_CLUSTER
                return _SCORE_ISOLATED
            if suspects and self._in_minority(node):
                return _SCORE_MINORITY
        if suspects:
            return 1
        return 0

    def _sweep(self) -> None:
        now = self.scheduler.seconds()
        pending = []
        for time, knowledge, name in self._suspicions():
            if time <= now:
                knowledge.dead(name)
            else:
                pending.append(time)
        if self._next_sweep is not None:
            self._next_sweep.cancel()
        if pending:
            self._next_sweep = self.scheduler.later(min(pending) - now, self._sweep)

    def _suspicions(self) -> Iterable[tuple[float, MembershipState, str]]:
        """Yield every coming failure: its time, who notices it, and the name of the node."""
        for node in tuple(self.watched):
            if not node.frozen:
                for name, time in self._failure_times(node).items():
                    yield time, node.knowledge, name
        for pool in {seat.node.pool for seat in self.seats.values() if seat.node is not None}:
            for name, time in self._crash_failure_times(pool).items():
                yield time, pool, name

    def _crash_failure_times(self, knowledge: MembershipState) -> dict[str, float]:
        """Return when each node that has ended or is paused counts as failed."""
        times = {}
        for name in knowledge.present:
            since = self.seats[name].silent_since
            if since is not None:
                times[name] = since + self.detection
        return times

    def _failure_times(self, node: AgentProcess) -> dict[str, float]:
        """Return when *node* reports each peer as failed that it cannot reach."""
        times = self._crash_failure_times(node.knowledge)
        if not self._sides:
            return times
        # A minority gets few confirmations of its suspicions, so it fails its peers late and one
        # by one. The interval is too long for the agent to combine their events.
        interval = 0.0
        if self._in_minority(node):
            interval = self.detection + PROBE_INTERVAL
        for position, name in enumerate(self._cut_off_from(node), start=1):
            if name in node.knowledge.present:
                times[name] = self._cut_at + self.detection + position * interval
        return times

    def _alive_at_cut(self, node: AgentProcess) -> list[str]:
        """Return the nodes that *node* knows, except those that ended before the partition."""
        names = []
        for name in node.knowledge.records:
            since = self.seats[name].silent_since
            if since is None or since > self._cut_at:
                names.append(name)
        return names

    def _cut_off_from(self, node: AgentProcess) -> list[str]:
        side = self._sides.get(node.name)
        return [name for name in self._alive_at_cut(node) if self._sides.get(name) != side]

    def _in_minority(self, node: AgentProcess) -> bool:
        if not self._sides:
            return False
        return len(self._cut_off_from(node)) > len(self._alive_at_cut(node)) / 2

    def reunite(self) -> None:
        """Let nodes find each other that can reach each other again."""
        for node in tuple(self.watched):
            if node.frozen_at is not None:
                continue
            met: set[int] = set()
            for other in self.nodes_of(node.pool):
                if other.frozen_at is not None or not self.connected(node, other):
                    continue
                if other.name not in node.knowledge.present:
                    self._refute(other)
                    if id(other.knowledge) not in met:
                        met.add(id(other.knowledge))
                        self._catch_up(node, other)

        for seat in self.seats.values():  # nodes without clients share the knowledge of their pool
            absent = seat.node
            if absent and absent.frozen_at is None and seat.name not in absent.pool.present:
                self._refute(absent)

    def _refute(self, node: AgentProcess) -> None:
        """Let a node object, with a newer record, because it was reported as failed."""
        node.seat.incarnation += 1
        record = node.record
        self.broadcast(node, lambda knowledge: knowledge.alive(record))

    def _catch_up(self, node: AgentProcess, other: AgentProcess) -> None:
        """Send a node all that another one knows."""
        knowledge = other.knowledge
        self.send(other, node, lambda: node.knowledge.merge(knowledge))

    # -- joining

    def merge(self, joiner: AgentProcess, target: AgentProcess, *, replay: bool) -> None:
        """Join two nodes, and with them all nodes of their pools."""
        ours, theirs = joiner.pool, target.pool
        joiner.knowledge.merge(target.knowledge, replay=replay)
        if ours is theirs:
            return
        if ours is self.home:
            self.home = theirs
        theirs.merge(ours)
        for node in self.nodes_of(ours):
            node.pool = theirs
        for node in tuple(self.watched):
            if node.pool is theirs:
                self._catch_up(node, joiner)
