"""
A chaos test of ``txserf run --state``, with real agents that are killed, paused and isolated.

Numbered events are sent through all agents, and a handler writes the numbers to a file. The service
is killed and restarted, too. Every number that reached it must be in the file exactly once, unless
it arrived while the test ended the service or its connection.
"""

import math
import os
import random
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IProtocolFactory
from twisted.internet.protocol import DatagramProtocol, ProcessProtocol, connectionDone
from twisted.internet.task import LoopingCall, deferLater
from twisted.protocols.portforward import ProxyFactory
from twisted.python.failure import Failure

import txserf
from tests.helpers.agents import HANG_TIMEOUT, Agent, free_ports
from tests.helpers.fault_proxy import FaultInjector, FaultProxy, no_faults
from tests.helpers.faults import Direction
from tests.helpers.in_reactor import in_folder, reactor
from tests.integration.faults.environments import rpc_endpoint, wait_until
from tests.integration.faults.scenarios import Report
from txserf import constant
from txserf._core.rpc import codec

EVENTS_PER_SECOND = 20

#: The share of gossip packets that is always lost.
PACKET_LOSS = 0.2

#: The handler writes each number in one call, so that a kill cannot leave half of it.
APPLICATION = """
import os, txserf
router = txserf.Router()
file = os.open("handled", os.O_WRONLY | os.O_APPEND)

@router.user_event("number")
def handle(event):
    os.write(file, event.payload + b"\\n")
"""


Address = tuple[str, int]


class LossyUDPProxy(DatagramProtocol):
    """
    Forwards gossip packets to an agent, and drops some of them.

    :param listen: lets a datagram protocol listen on a free port.
    """

    transport: Any

    def __init__(self, agent: Agent, listen: Callable[[DatagramProtocol], object]) -> None:
        self.loss_rate = PACKET_LOSS
        self._agent = agent
        self._listen = listen
        self._forwarders: dict[Address, _Forwarder] = {}

    def datagramReceived(self, data: bytes, sender: Address) -> None:
        if random.random() < self.loss_rate:
            return
        if sender not in self._forwarders:
            self._forwarders[sender] = _Forwarder(self, sender)
            self._listen(self._forwarders[sender])
        self._forwarders[sender].transport.write(data, _gossip_address(self._agent))


class _Forwarder(DatagramProtocol):
    """The socket from which the agent gets the packets of one sender. It passes replies back."""

    transport: Any

    def __init__(self, proxy: LossyUDPProxy, sender: Address) -> None:
        self._proxy = proxy
        self._sender = sender

    def datagramReceived(self, data: bytes, address: Address) -> None:
        self._proxy.transport.write(data, self._sender)


def _gossip_address(agent: Agent) -> Address:
    host, port = agent.bind.split(":")
    return host, int(port)


@attrs.frozen
class ProxiedAgent:
    """An agent whose gossip and RPC pass through proxies."""

    agent: Agent
    gossip_proxy: LossyUDPProxy
    injector: FaultInjector
    rpc_address: str


class ServiceProcess(ProcessProtocol):
    """A running ``txserf run``."""

    def __init__(self, folder: Path, hosts: str) -> None:
        self.exited: Deferred[None] = Deferred()
        options = [f"--agent={hosts}", "--state=state", "--app=handlers:router"]
        command = in_folder(folder, [sys.executable, "-m", "txserf", "run", *options])
        with (folder / "log").open("ab") as log:
            descriptors = {0: "w", 1: log.fileno(), 2: log.fileno()}
            self.process = reactor.spawnProcess(
                self, command[0], command, os.environ, childFDs=descriptors
            )

    def processEnded(self, reason: Failure = connectionDone) -> None:
        self.exited.callback(None)


class ChaosRun:
    """
    Three agents, the service, and the faults that hit them.

    :ivar counts: how often each thing has happened.
    """

    def __init__(self, folder: Path) -> None:
        self.counts: Counter[str] = Counter()
        self._folder = folder
        self._ports: list[Any] = []
        self._delivery_times: dict[int, float] = {}
        self._interruptions: list[tuple[float, float]] = []  # their start and their end
        self._has_stalled = False
        self._nodes: list[ProxiedAgent] = []
        self._senders: list[txserf.Serf] = []
        for name in ("n1", "n2", "n3"):
            self._add_agent(name)

    def _add_agent(self, name: str) -> None:
        (gossip_port,) = free_ports(1)
        agent = Agent(name, self._folder, advertise=f"127.0.0.1:{gossip_port}", replay_on_join=True)
        gossip_proxy = LossyUDPProxy(agent, self._listen_udp)
        self._listen_udp(gossip_proxy, gossip_port)
        self._start_agent(agent)
        self._listen_tcp(ProxyFactory(*_gossip_address(agent)), gossip_port)

        injector = FaultInjector(reactor, no_faults, self)
        rpc_address = self._listen_tcp(FaultProxy(injector, rpc_endpoint(agent)))
        self._nodes.append(ProxiedAgent(agent, gossip_proxy, injector, rpc_address))
        self._senders.append(txserf.Serf(agent.rpc, timeout=1.0, connect_timeout=1.0))

    def _start_agent(self, agent: Agent) -> None:
        peers = [node.agent for node in self._nodes if node.agent is not agent]
        agent.start(join=peers)

    def _listen_udp(self, protocol: DatagramProtocol, number: int = 0) -> None:
        self._ports.append(reactor.listenUDP(number, protocol, interface="127.0.0.1"))

    def _listen_tcp(self, factory: IProtocolFactory, number: int = 0) -> str:
        port = reactor.listenTCP(number, factory, interface="127.0.0.1")
        self._ports.append(port)
        return f"127.0.0.1:{port.getHost().port}"

    async def run(self, seconds: float) -> None:
        """Inject faults for this time. Then wait until the service handles events again."""
        (self._folder / "handlers.py").write_text(APPLICATION)
        (self._folder / "handled").touch()
        self._start_service()
        for sender in self._senders:
            sender.startService()
        sending = LoopingCall(self._send_event)
        sending.start(1 / EVENTS_PER_SECOND)
        await self._wait_for_progress()

        deadline = reactor.seconds() + seconds
        faults = [self._keep_disconnecting(deadline), self._keep_restarting_service(deadline)]
        for node in self._nodes:
            faults.append(self._keep_isolating(node, deadline))
        await gatherResults(map(Deferred.fromCoroutine, faults))

        await self._wait_for_progress()  # in the meantime, isolated agents deliver their backlog
        self._interruptions.append((reactor.seconds(), math.inf))
        await self._wait_for_progress()
        sending.stop()
        await self._stop_service("TERM")
        for sender in self._senders:
            await sender.close()

    def violations(self) -> Iterator[str]:
        """Compare what has reached the service with what it has handled."""
        handled = Counter(self._handled_numbers())
        self.counts["handled"] = len(handled)

        for number, times in handled.items():
            if times > 1:
                yield f"{number} was handled {times} times"
        for number, time in self._delivery_times.items():
            if number not in handled and not self._was_interrupted(time):
                yield f"{number} reached the service, but was not handled"
        if self._has_stalled:
            yield f"no new event was handled for {HANG_TIMEOUT:g} s"

    def _handled_numbers(self) -> list[int]:
        return [int(line) for line in (self._folder / "handled").read_text().split()]

    def _was_interrupted(self, time: float) -> bool:
        return any(start <= time <= end for start, end in self._interruptions)

    async def close(self) -> None:
        if not self._service.exited.called:
            await self._stop_service("KILL")
        for node in self._nodes:
            node.agent.kill()
        for port in self._ports:
            await port.stopListening()

    # -- events

    def _send_event(self) -> None:
        self.counts["sent"] += 1
        sender = random.choice(self._senders)
        sent = sender.event("number", str(self.counts["sent"]), coalesce=False)
        # The sender's agent may be down.
        sent.addErrback(lambda failure: failure.trap(txserf.SerfError))

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Return the function that records which numbers an agent sends to the service."""
        unpacker = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)

        def read(data: bytes) -> None:
            for record in unpacker.feed(data):
                if direction is Direction.DOWN and record.get("Event") == "user":
                    self._record_delivery(int(record["Payload"]))

        return read

    def _record_delivery(self, number: int) -> None:
        if number in self._delivery_times:
            self.counts["delivered again"] += 1
        else:
            self.counts["delivered"] += 1
            self._delivery_times[number] = reactor.seconds()

    async def _wait_for_progress(self) -> None:
        """Wait until the service has handled an event that is sent from now on."""
        last_sent = self.counts["sent"]

        def has_handled_a_new_event() -> bool:
            return max(self._handled_numbers(), default=0) > last_sent

        if not await wait_until(reactor, has_handled_a_new_event, HANG_TIMEOUT):
            self._has_stalled = True

    # -- the service

    def _start_service(self) -> None:
        hosts = ",".join(node.rpc_address for node in self._nodes)
        self._service = ServiceProcess(self._folder, hosts)

    async def _stop_service(self, signal: str) -> None:
        self._service.process.signalProcess(signal)
        await self._service.exited

    # -- faults

    @asynccontextmanager
    async def _interruption(self) -> AsyncIterator[None]:
        """Let the service catch up before and after a fault, which may cost it events."""
        start = reactor.seconds()
        await self._wait_for_progress()
        yield
        await self._wait_for_progress()
        self._interruptions.append((start, reactor.seconds()))

    async def _keep_restarting_service(self, deadline: float) -> None:
        while await _wait_for_next_fault(max_delay=20.0, deadline=deadline):
            self.counts["restarted"] += 1
            async with self._interruption():
                await self._stop_service(random.choice(["KILL", "TERM"]))
                self._start_service()

    async def _keep_disconnecting(self, deadline: float) -> None:
        """Kill the agent that the service uses, or cut the connection."""
        while await _wait_for_next_fault(max_delay=4.0, deadline=deadline):
            for node in self._nodes:
                if not node.injector.relays:
                    continue
                if random.random() < 0.7:
                    self.counts["killed"] += 1
                    node.agent.kill()
                    await deferLater(reactor, random.uniform(0, 2))
                    self._start_agent(node.agent)
                else:
                    self.counts["cut"] += 1
                    async with self._interruption():
                        for relay in list(node.injector.relays):
                            relay.end(reset=False)

    async def _keep_isolating(self, node: ProxiedAgent, deadline: float) -> None:
        """Pause an agent or drop its gossip, so that it learns about events late."""
        while await _wait_for_next_fault(max_delay=15.0, deadline=deadline):
            if node.agent.running and random.random() < 0.3:
                self.counts["paused"] += 1
                node.agent.pause()
            else:
                self.counts["isolated"] += 1
                node.gossip_proxy.loss_rate = 1.0

            await deferLater(reactor, random.uniform(0, 8))
            node.gossip_proxy.loss_rate = PACKET_LOSS
            if node.agent.running:
                node.agent.resume()


async def _wait_for_next_fault(*, max_delay: float, deadline: float) -> bool:
    """Wait for a random time, and return whether there is still time for a fault."""
    time_left = max(0.0, deadline - reactor.seconds())
    await deferLater(reactor, random.uniform(0, min(max_delay, time_left)))
    return bool(reactor.seconds() < deadline - 0.1)


async def run_chaos_test(seconds: float) -> Report:
    """Run the test for this time. Every run differs, because it depends on the machine's speed."""
    with tempfile.TemporaryDirectory(prefix="txserf-chaos-") as name:
        folder = Path(name)
        chaos = ChaosRun(folder)
        try:
            await chaos.run(seconds)
            violations = tuple(chaos.violations())
        finally:
            await chaos.close()
        if violations:
            print((folder / "log").read_text()[-20000:])

    summary = ", ".join(f"{count} {label}" for label, count in chaos.counts.items())
    print(summary, flush=True)
    return Report(summary, chaos.counts["handled"], violations)
