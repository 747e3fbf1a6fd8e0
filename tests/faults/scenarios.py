"""Runs: a program beside an agent, and faults. The same seed makes the same run again."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any

import attrs
from twisted.internet import error
from twisted.python.failure import Failure

from tests.agents import Agent
from tests.faults.checker import Witness
from tests.faults.environments import MemoryWorld, RealWorld, World, run_in_memory
from tests.faults.faults import Direction, Fault, Kind, random_fault
from tests.faults.invariants import play
from tests.faults.proxy import Plan, no_faults
from tests.faults.recorders import Ledger
from tests.faults.workloads import KEY_MARK, PROGRAMS

#: The key of each agent's RPC.
AUTH_KEY = "s3cret of a test"

#: What no log line and no error may show.
SECRETS = (AUTH_KEY, KEY_MARK)

#: The kinds of fault behind which a query may take any time. None is a mix of kinds.
CARELESS = (Kind.THROTTLE, None)


@attrs.frozen
class Report:
    """
    What came of one run.

    :ivar what: how to make it again.
    :ivar operations: the number of Deferreds that were watched.
    :ivar agent_failed: how the agent itself failed, so that the run says nothing.
    """

    what: str
    operations: int
    violations: tuple[str, ...]
    agent_failed: str = ""

    def __str__(self) -> str:
        return "\n  ".join([self.what, *self.violations])


# -- what is chosen at random


def random_steps(rng: random.Random, face: str, number: int) -> list[str]:
    """Choose operations, and pauses between them."""
    names = [*operations(face), "event", "event", "event", "freeze"]
    steps = []
    for _ in range(number):
        if rng.random() < 0.4:
            steps.append(f"wait {rng.choice((0, 1, 5, 30, 200, 600))}")
        steps.append(rng.choice(names))
    return steps


@functools.cache
def operations(face: str) -> tuple[str, ...]:
    """Return the names of a program's operations."""
    world = MemoryWorld(no_faults, 1)
    witness = Witness(world.clock)
    witness.leave()
    return tuple(PROGRAMS[face](world, witness, random.Random(1), "x", False).operations)


def random_plan(rng: random.Random, kind: Kind | None) -> dict[int, list[Fault]]:
    """Choose a fault for some of the first connections; of one kind, or of all."""
    plan: dict[int, list[Fault]] = {}
    for number in range(rng.randrange(1, 7)):
        if rng.random() < 0.8:
            chosen = kind or rng.choice(list(Kind))
            plan[number] = [random_fault(rng, chosen, rng.choice((60, 400, 3000)))]
    return plan


def planned(faults: dict[int, list[Fault]]) -> Plan:
    return lambda number: faults.get(number, ())


def described(face: str, seed: str, faults: dict[int, list[Fault]]) -> str:
    return (
        f"{face}, seed {seed}: {'; '.join(f'{number}: {own[0]}' for number, own in faults.items())}"
    )


async def played(
    world: World,
    witness: Witness,
    face: str,
    kind: Kind | None,
    steps: Sequence[str],
    seed: int,
    name: str,
) -> None:
    """Run a program to its end, and let the witness judge it."""
    program = PROGRAMS[face](world, witness, random.Random(seed), name, kind in CARELESS)
    await play(world, witness, program, steps, first=f"{name}-first")


# -- in memory


def report(
    what: str, witness: Witness, world: MemoryWorld, play: Coroutine[Any, Any, None]
) -> Report:
    """Run *play* to its end beside an embedded agent, and report what was seen."""

    async def whole() -> None:
        await play
        await world.cluster.close()

    try:
        run_in_memory(world, whole())
        for call in world.clock.getDelayedCalls():
            witness.accuse(f"left in the reactor: {call}")
    except Exception:
        witness.accuse(f"the run itself failed: {Failure().getTraceback()}")
    finally:
        witness.leave()
    return Report(what, len(witness.watched), tuple(witness.violations))


def random_memory_run(face: str, kind: Kind | None, seed: str) -> Report:
    """Run a random program with random faults."""
    rng = random.Random(seed)
    faults = random_plan(rng, kind)
    steps = random_steps(rng, face, rng.randrange(5, 30))
    world = MemoryWorld(planned(faults), rng.randrange(2**31), AUTH_KEY)
    witness = Witness(world.clock, SECRETS)
    whole = played(world, witness, face, kind, steps, rng.randrange(2**31), "e")
    return report(described(face, seed, faults), witness, world, whole)


# -- the cut at every byte


class _Meter(Ledger):
    """
    Also counts the bytes that pass.

    :ivar passed: for each connection, the number of bytes each way.
    """

    def __init__(self) -> None:
        super().__init__()
        self.passed: list[dict[Direction, int]] = []

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        if direction is Direction.UP:  # the first of two
            self.passed.append(dict.fromkeys(Direction, 0))
        passed = self.passed[-1]

        def read(data: bytes) -> None:
            passed[direction] += len(data)

        return read


def cut_run(face: str, number: int, fault: Fault | None, ledger: Ledger | None = None) -> Report:
    """Run a session with all operations except cancelling, in order, with one fault on one of its connections."""
    world = MemoryWorld(planned({} if fault is None else {number: [fault]}), 1, AUTH_KEY)
    if ledger is not None:
        world.ledger = world.injector.ledger = ledger
    witness = Witness(world.clock, SECRETS)
    session = [name for name in operations(face) if name != "cancel"]
    whole = played(world, witness, face, Kind.CUT, session, 1, "e")
    return report(f"{face}, connection {number}: {fault}", witness, world, whole)


def places(face: str, kinds: Sequence[Kind]) -> Iterator[tuple[int, Fault]]:
    """Give each place where the session can be cut: a connection's number, and a fault."""
    meter = _Meter()
    told = cut_run(face, 0, None, meter)
    assert not told.violations, told
    for number, passed in enumerate(meter.passed):
        for direction, length in passed.items():
            for after in range(length + 1):
                for kind in kinds:
                    yield number, Fault(kind, direction, after)


# -- on a real agent


async def random_real_run(
    reactor: Any, agent: Agent, face: str, kind: Kind | None, seed: str
) -> Report:
    """Run a random program with random faults beside a real agent."""
    rng = random.Random(seed)
    faults = random_plan(rng, kind)
    steps = random_steps(rng, face, rng.randrange(5, 20))
    world = RealWorld(planned(faults), reactor, agent)
    witness = Witness(world.clock, SECRETS)
    try:
        await played(
            world, witness, face, kind, steps, rng.randrange(2**31), f"r{rng.randrange(16**8):08x}"
        )
    except error.ConnectError as refused:
        witness.agent_failed = f"it can't be reached: {refused}"
    finally:
        await world.close()
        witness.leave()
    if world.injector.relays:
        witness.accuse(f"connections are left: {world.injector.relays}")
    violations = () if witness.agent_failed else tuple(witness.violations)
    what = described(f"{face} on a real agent", seed, faults)
    return Report(what, len(witness.watched), violations, witness.agent_failed)
