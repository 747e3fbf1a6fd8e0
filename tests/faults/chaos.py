"""
``txserf run --state`` beside three real agents that are killed, frozen and cut off: each event is handled once.

Numbered events are sent through all agents. A handler writes the numbers to a file. In the meantime, the service is killed
and started again, too. No number may be in the file twice, and none that has reached the service may be missing.
"""

from __future__ import annotations

import os
import random
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import DatagramProtocol, ProcessProtocol, connectionDone
from twisted.internet.task import LoopingCall, deferLater
from twisted.protocols.portforward import ProxyFactory
from twisted.python.failure import Failure

import txserf
from tests.agents import Agent, free_ports
from tests.faults.environments import wait_until
from tests.faults.faults import Direction
from tests.faults.proxy import FaultInjector, FaultProxy, no_faults
from tests.faults.scenarios import Report
from txserf.rpc import codec

ROOT = Path(__file__).parents[2]

#: Events a second, and the share of the gossip that is always lost.
RATE, LOST = 20, 0.2

#: Seconds before the end of a connection in which a number may be lost on its way to the handler.
LAST = 0.5

#: It writes each number in one call, so that no kill leaves a half of it.
APPLICATION = """
import os, txserf
router = txserf.Router()
file = os.open("handled", os.O_WRONLY | os.O_APPEND)

@router.user_event("number")
def handle(event):
    os.write(file, event.payload + b"\\n")
"""


class Gossip(DatagramProtocol):
    """
    The address by which others know an agent. It loses some of the packets.

    :param listen: makes a datagram protocol listen on a free port, and returns the port's number.
    :param back: takes the answers, if this is the address by which the agent knows one of the others.
    """

    def __init__(
        self, listen: Callable[[Any], int], back: Callable[[bytes], object] | None = None
    ) -> None:
        self.lost = LOST
        self.agent: tuple[str, int] | None = None
        self._listen, self._back = listen, back
        self._others: dict[Any, Gossip] = {}

    def datagramReceived(self, data: bytes, address: Any) -> None:
        if self._back is not None:
            self._back(data)
        elif random.random() >= self.lost:
            if address not in self._others:
                self._others[address] = Gossip(
                    self._listen, lambda answer: self.send(answer, address)
                )
                self._listen(self._others[address])
            self._others[address].send(data, self.agent)

    def send(self, data: bytes, address: Any) -> None:
        assert self.transport is not None
        self.transport.write(data, address)


class Service(ProcessProtocol):
    """A running ``txserf run``, which the agents' addresses are passed to."""

    def __init__(self, reactor: Any, folder: Path, hosts: str) -> None:
        self.gone: Deferred[None] = Deferred()
        command = [
            sys.executable,
            "-m",
            "txserf",
            "run",
            "--agent",
            hosts,
            "--state=state",
            "--app=handlers:router",
        ]
        with (folder / "log").open("ab") as log:
            files = {0: "w", 1: log.fileno(), 2: log.fileno()}
            environment = {**os.environ, "PYTHONPATH": str(ROOT)}
            self.process = reactor.spawnProcess(
                self, command[0], command, environment, str(folder), childFDs=files
            )

    def processEnded(self, reason: Failure = connectionDone) -> None:
        self.gone.callback(None)


class Run:
    """
    All of it.

    :ivar counts: how often each thing has happened.
    """

    def __init__(self, reactor: Any, folder: Path) -> None:
        self.counts: Counter[str] = Counter()
        self._reactor, self._folder = reactor, folder
        self._ports: list[Any] = []
        self._delivered: dict[int, float] = {}  # when each number reached the service
        self._ends: list[float] = []  # when we have ended the service or its connection
        self._agents: dict[Agent, tuple[Gossip, FaultInjector]] = {}
        hosts = []
        for name in ("n1", "n2", "n3"):
            gossip, injector = Gossip(self._listen), FaultInjector(reactor, no_faults, self)
            port = self._listen(gossip, free_ports(1)[0])  # for UDP now, and soon for TCP
            agent = Agent(name, folder, advertise=f"127.0.0.1:{port}", replay_on_join=True)
            agent.start(join=[*self._agents])
            self._agents[agent] = gossip, injector
            (host, rpc), (_, bind) = (address.split(":") for address in (agent.rpc, agent.bind))
            gossip.agent = host, int(bind)
            self._listen(ProxyFactory(host, int(bind)), port)
            hosts.append(
                f"{host}:{self._listen(FaultProxy(injector, TCP4ClientEndpoint(reactor, host, int(rpc))))}"
            )
        self._hosts = ",".join(hosts)
        self._senders = [
            txserf.Serf(agent.rpc, timeout=1.0, connect_timeout=1.0) for agent in self._agents
        ]

    def _listen(self, protocol: Any, port: int = 0) -> int:
        udp = isinstance(protocol, DatagramProtocol)
        listen = self._reactor.listenUDP if udp else self._reactor.listenTCP
        self._ports.append(listen(port, protocol, interface="127.0.0.1"))
        number: int = self._ports[-1].getHost().port
        return number

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Note the numbers that an agent sends to the service."""
        objects = codec.Unpacker()

        def read(data: bytes) -> None:
            for each in objects.feed(data):
                if direction is Direction.DOWN and each.get("Event") == "user":
                    number = int(each["Payload"])
                    self.counts[
                        "delivered again" if number in self._delivered else "delivered"
                    ] += 1
                    self._delivered.setdefault(number, self._reactor.seconds())

        return read

    async def go(self, seconds: float) -> None:
        """Let everything go wrong for this time. Then wait until the service handles events again."""
        (self._folder / "handlers.py").write_text(APPLICATION)
        (self._folder / "handled").touch()
        self._start()
        for sender in self._senders:
            sender.startService()
        sending = LoopingCall(self._send)
        sending.start(1 / RATE)
        end = self._reactor.seconds() + seconds
        troubles = [
            self._break(end),
            self._restart(end),
            *(self._delay(agent, end) for agent in self._agents),
        ]
        await gatherResults(map(Deferred.fromCoroutine, troubles))
        healed = self.counts["sent"]
        self._recovered = await wait_until(
            self._reactor, lambda: max(self._delivered, default=0) > healed, 60.0
        )
        sending.stop()
        await deferLater(self._reactor, LAST)
        await self._stop("TERM")
        for sender in self._senders:
            await sender.close()

    def _send(self) -> None:
        self.counts["sent"] += 1
        sent = random.choice(self._senders).event(
            "number", str(self.counts["sent"]), coalesce=False
        )
        sent.addErrback(lambda failure: failure.trap(txserf.SerfError) and None)

    def _start(self) -> None:
        self._service = Service(self._reactor, self._folder, self._hosts)

    async def _stop(self, signal: str) -> None:
        self._ends.append(self._reactor.seconds())
        self._service.process.signalProcess(signal)
        await self._service.gone

    async def _delivers(self) -> bool:
        """Wait until an event that is sent from now on reaches the service. Return False if none does within a minute."""
        sent = self.counts["sent"]
        return await wait_until(self._reactor, lambda: max(self._delivered, default=0) > sent, 60.0)

    async def _restart(self, end: float) -> None:
        """Kill the service or let it end, and start it again. On a slow machine, the start takes a while."""
        while await self._delivers() and await self._waits(20.0, end):
            self.counts["restarted"] += 1
            await self._stop(random.choice(["KILL", "TERM"]))
            self._start()

    async def _break(self, end: float) -> None:
        """Kill the agent that the service uses, or cut the connection."""
        while await self._waits(4.0, end):
            for agent, (_, injector) in self._agents.items():
                if injector.relays and random.random() < 0.7:
                    self.counts["killed"] += 1
                    agent.kill()
                    await deferLater(self._reactor, random.uniform(0, 2))
                    agent.start(join=[other for other in self._agents if other is not agent])
                elif injector.relays:
                    self.counts["cut"] += 1
                    self._ends.append(self._reactor.seconds())
                    for relay in list(injector.relays):
                        relay.end(reset=False)

    async def _delay(self, agent: Agent, end: float) -> None:
        """Freeze an agent, or cut it off from the others, so that it learns about events late."""
        gossip, _ = self._agents[agent]
        while await self._waits(15.0, end):
            if agent.running and random.random() < 0.3:
                self.counts["frozen"] += 1
                agent.pause()
            else:
                self.counts["cut off"] += 1
                gossip.lost = 1.0
            await deferLater(self._reactor, random.uniform(0, 8))
            gossip.lost = LOST
            if agent.running:
                agent.resume()

    async def _waits(self, longest: float, end: float) -> bool:
        """Wait for a random time, and return whether there is still time for a fault."""
        await deferLater(
            self._reactor, random.uniform(0, min(longest, max(0.0, end - self._reactor.seconds())))
        )
        return bool(self._reactor.seconds() < end - 0.1)

    def violations(self) -> Iterator[str]:
        """Compare what has reached the service with what it has handled."""
        handled = Counter(map(int, (self._folder / "handled").read_text().split()))
        self.counts["handled"] = len(handled)
        yield from (
            f"{number} was handled {times} times" for number, times in handled.items() if times > 1
        )
        for number, at in self._delivered.items():
            if number not in handled and not any(abs(at - end) < LAST for end in self._ends):
                yield f"{number} has reached the service and was not handled"
        if not self._recovered:
            yield "no event has reached the service after the last fault"

    async def close(self) -> None:
        if not self._service.gone.called:
            await self._stop("KILL")
        for agent in self._agents:
            agent.kill()
        for port in self._ports:
            await port.stopListening()


async def numbered_run(reactor: Any, seconds: float) -> Report:
    """Make a run of this length. It is different each time, because it depends on the speed of the machine."""
    with tempfile.TemporaryDirectory(prefix="txserf-numbers-") as name:
        run = Run(reactor, Path(name))
        try:
            await run.go(seconds)
            violations = tuple(run.violations())
        finally:
            await run.close()
        if violations:
            print((Path(name) / "log").read_text()[-20000:])
    figures = ", ".join(f"{number} {what}" for what, number in run.counts.items())
    print(figures, flush=True)
    return Report(figures, run.counts["handled"], violations)
