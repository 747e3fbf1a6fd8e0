"""The hosts of the simulated network, and the nodes that run on them."""

import enum
import ipaddress
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping

from txserf._core.rpc.model import Coordinate, Member
from txserf.embedded._membership import MembershipState, NodeRecord
from txserf.embedded._query_messages import QueryMessage, ReplySender

_DIMENSIONS = 8
_SPREAD = 0.0002  # in seconds, as between machines in the same rack
_MIN_HEIGHT = 1e-05  # the same value as in Serf

_IPV4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"

#: The coordinate of a node that was not measured yet.
UNMEASURED = Coordinate((0.0,) * _DIMENSIONS)


class SimulatedHost:
    """
    An agent's place in the network, which remains when its process ends.

    :param address: the address of its gossip.
    :param rng: chooses its coordinate, which determines how long its messages take.
    :ivar latency: seconds that are added to each round trip with this host.
    :ivar incarnation: the number of its latest `NodeRecord`.
    :ivar node: the node that is running on it, or None.
    :ivar stopped_at: the time at which its last node stopped.
    """

    def __init__(
        self, name: str, address: ipaddress.IPv4Address, port: int, rng: random.Random
    ) -> None:
        self.name = name
        self.address = address
        self.port = port
        self.latency = 0.0
        self.incarnation = 0
        self.node: Node | None = None
        self.stopped_at: float | None = None
        self._vector = tuple(rng.uniform(-_SPREAD, _SPREAD) for _ in range(_DIMENSIONS))
        self._error = rng.uniform(0.05, 0.3)

    @property
    def coordinate(self) -> Coordinate:
        """The coordinate that agents measure."""
        return Coordinate(self._vector, error=self._error, height=_MIN_HEIGHT + self.latency)

    @property
    def silent_since(self) -> float | None:
        """The time at which its node was paused or stopped, or None while it answers."""
        if self.node is None:
            return self.stopped_at
        return self.node.paused_at

    def delay_to(self, other: SimulatedHost) -> float:
        """Return how long a message to *other* takes, in seconds."""
        if other is self:
            return 0.0
        return self.coordinate.distance_to(other.coordinate) / 2


class NodeState(enum.Enum):
    """The states that Serf has for the local node."""

    ALIVE = "running"
    LEAVING = "leaving"
    SHUTDOWN = "ended"


class Node(ABC):
    """
    A running agent, as the network sees it. `AgentProcess` adds what clients see.

    In a large cluster, most agents never have a client. To keep such clusters fast, a node shares
    the `MembershipState` of its gossip pool until it is *activated*.

    :param pool: the shared state of the nodes that it has joined.
    :ivar own_membership: its separate state, or None until it is activated.
    :ivar paused_at: the time at which it was paused, or None.
    """

    def __init__(
        self, host: SimulatedHost, tags: Mapping[str, str], pool: MembershipState, started_at: float
    ) -> None:
        self.host = host
        self.name = host.name
        self.tags = tags
        self.pool = pool
        self.started_at = started_at
        self.state = NodeState.ALIVE
        self.own_membership: MembershipState | None = None
        self.paused_at: float | None = None
        self._backlog: list[Callable[[], None]] = []

    @abstractmethod
    def activate(self) -> None:
        """Give the node its own membership state, unless it already has one."""

    @abstractmethod
    def query_received(self, message: QueryMessage, send_reply: ReplySender) -> None:
        """Handle a query from any node, including this one."""

    @property
    def running(self) -> bool:
        return self.state is not NodeState.SHUTDOWN

    @property
    def paused(self) -> bool:
        return self.paused_at is not None

    @property
    def active(self) -> bool:
        return self.own_membership is not None

    @property
    def membership(self) -> MembershipState:
        """What the node knows about its cluster."""
        return self.own_membership or self.pool

    @property
    def record(self) -> NodeRecord:
        """What the node reports about itself."""
        address = self.host.address.packed
        if not self.host.address.is_loopback:
            # An agent sends 16 bytes if it was started without -bind.
            address = _IPV4_MAPPED_PREFIX + address
        member = Member.new(self.name, address, port=self.host.port, tags=self.tags)
        return NodeRecord(member, self.host.incarnation)

    def receive(self, handle_message: Callable[[], None]) -> None:
        """Handle a message now, or at the end of a pause."""
        if not self.running:
            return
        if self.paused:
            self._backlog.append(handle_message)
        else:
            handle_message()

    def pause(self, now: float) -> None:
        self.paused_at = now

    def resume(self) -> None:
        """End a pause, and handle the messages that arrived during it."""
        self.paused_at = None
        backlog = self._backlog
        self._backlog = []
        for handle_message in backlog:
            handle_message()
