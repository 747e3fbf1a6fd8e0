"""
A model of what agents do with user events, for restarts and replays.

Unlike embedded agents, these forget everything at a restart, and can hear of a member long before
they sync with it. The rules are those of ``handleUserEvent`` in Serf's ``serf/serf.go``, and of
``MergeRemoteState`` in ``serf/delegate.go``.
"""

from typing import Any, NamedTuple

from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock

from tests.helpers.fakes import ADDRESS, MEMBER, read_requests, reply
from txserf.embedded._memory import MemoryEndpoint

# Seconds for which an event stays in an agent's queue for gossip.
GOSSIP_TIME = 0.4


class SentEvent(NamedTuple):
    """An event. Agents and routers cannot see its *number*, which counts all that were sent."""

    ltime: int
    name: str
    number: int


class Agent:
    """
    An agent without a snapshot, which is alone after every start.

    :ivar coalesces: whether events reach its clients as coalesced ones do, after their gossip.
    :ivar is_silent: whether it ignores requests. It still delivers events.
    """

    def __init__(self, name: str, clock: Clock) -> None:
        self.name = name
        self.clock = clock
        self.coalesces = False
        self.is_silent = False
        self.connections: list[Connection] = []
        self.streamed: list[SentEvent] = []  # what it has delivered to its clients
        self.restart()

    def restart(self) -> None:
        while self.connections:
            self.connections.pop().transport.abortConnection()
        self.members = {self.name: "alive"}
        self.event_clock = 1
        self.min_ltime = 0
        self.events: dict[tuple[int, str], SentEvent] = {}
        self.heard_at: list[float] = []

    def endpoint(self) -> MemoryEndpoint:
        endpoint = MemoryEndpoint(lambda: self.clock, ADDRESS, lambda: Connection(self), self.name)
        endpoint.is_embedded = False
        return endpoint

    def hear(self, event: SentEvent) -> None:
        """Receive an event from a client or by gossip, and pass it on."""
        if self._accept(event) and not self.coalesces:
            self.heard_at.append(self.clock.seconds())

    def fill_queue(self, count: int) -> None:
        """Gossip some events that neither move the clock nor reach a client."""
        self.heard_at += [self.clock.seconds()] * count

    def merge(self, peer: Agent, *, replay: bool = True) -> None:
        """Learn what a peer knows. The ``join`` command has no *replay* by default."""
        self.members.update({name: "alive" for name in peer.alive})
        self.event_clock = max(self.event_clock, peer.event_clock)
        if not replay:
            self.min_ltime = max(self.min_ltime, peer.event_clock)
        for event in sorted(peer.events.values()):
            self._accept(event)

    @property
    def alive(self) -> list[str]:
        return [name for name, status in self.members.items() if status == "alive"]

    @property
    def event_queue(self) -> int:
        return sum(self.clock.seconds() < time + GOSSIP_TIME for time in self.heard_at)

    def _accept(self, event: SentEvent) -> bool:
        self.event_clock = max(self.event_clock, event.ltime + 1)
        if event.ltime < self.min_ltime or (event.ltime, event.name) in self.events:
            return False
        self.events[event.ltime, event.name] = event
        for connection in self.connections:
            connection.deliver(event)
        return True


class Connection(Protocol):
    """The part of an agent's RPC that a router uses."""

    transport: Any

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.stream: int | None = None

    def connectionMade(self) -> None:
        self.agent.connections.append(self)

    def connectionLost(self, reason: object = None) -> None:
        self.stream = None

    def dataReceived(self, data: bytes) -> None:
        if self.agent.is_silent:
            return
        for request in read_requests(data):
            if request.command == "stream":
                self.stream = request.seq
            elif request.body == {"Stop": self.stream}:
                self.stream = None
            self.transport.write(reply(request.seq, self._body(request.command)))

    def deliver(self, event: SentEvent) -> None:
        if self.stream is not None:
            self.agent.streamed.append(event)
            record = {"Event": "user", "LTime": event.ltime, "Name": event.name, "Payload": None}
            self.transport.write(reply(self.stream, {**record, "Coalesce": self.agent.coalesces}))

    def _body(self, command: str) -> object:
        agent = self.agent
        if command == "members":
            members = sorted(agent.members.items())
            return {"Members": [{**MEMBER, "Name": name, "Status": s} for name, s in members]}
        if command == "stats":
            counts = {
                "members": len(agent.members),
                "failed": len(agent.members) - len(agent.alive),
                "left": 0,
                "health_score": 0,
                "event_time": agent.event_clock,
                "event_queue": agent.event_queue,
            }
            return {"agent": {"name": agent.name}, "serf": {k: str(v) for k, v in counts.items()}}
        return None


class Cluster:
    """
    Agents that have joined each other. The first one is ``n1``.

    :ivar cut_off: the agents on the far side of a partition.
    """

    def __init__(self, clock: Clock, size: int) -> None:
        self.agents = [Agent(f"n{number}", clock) for number in range(1, size + 1)]
        self.cut_off: list[Agent] = []
        self._sent = 0
        for agent in self.agents[1:]:
            self.join(agent, self.agents[0])

    def peers(self, agent: Agent) -> list[Agent]:
        """Return the other agents that this one lists as alive, and can reach."""
        side = [each for each in self.agents if (each in self.cut_off) == (agent in self.cut_off)]
        return [each for each in side if each is not agent and each.name in agent.alive]

    def send(self, sender: Agent, name: str) -> None:
        self._sent += 1
        event = SentEvent(sender.event_clock, name, self._sent)
        for agent in (sender, *self.peers(sender)):
            agent.hear(event)

    def sync(self, agent: Agent, peer: Agent, *, replay: bool = True) -> None:
        """Let two agents exchange their states. Their peers only hear of the new members."""
        both = agent.alive, peer.alive
        listeners = self.peers(agent) + self.peers(peer)
        peer.merge(agent)
        agent.merge(peer, replay=replay)
        for listener in listeners:
            listener.members.update({name: "alive" for names in both for name in names})

    def join(self, agent: Agent, peer: Agent) -> None:
        self.sync(agent, peer, replay=False)

    def cut(self, agent: Agent) -> None:
        """Cut an agent off, until `cut_off` is cleared. Both sides notice that."""
        for peer in self.peers(agent):
            peer.members[agent.name] = agent.members[peer.name] = "failed"
        self.cut_off.append(agent)
