"""Combines workloads, faults and agents into test runs. The same seed repeats a run."""

import functools
import random
from collections.abc import Coroutine, Iterator
from typing import Any

import attrs
from twisted.internet import error
from twisted.python.failure import Failure

from tests.helpers.agents import Agent
from tests.helpers.fault_proxy import no_faults
from tests.helpers.faults import Direction, Fault, FaultKind, random_fault
from tests.integration.faults.checker import Checker
from tests.integration.faults.environments import MemoryEnvironment, RealEnvironment
from tests.integration.faults.invariants import run_and_check
from tests.integration.faults.workloads import KEY_PREFIX, WORKLOADS

#: The key of each agent's RPC.
AUTH_KEY = "s3cret of a test"

#: The texts that no log line and no error may contain.
SECRETS = (AUTH_KEY, KEY_PREFIX)

#: With these kinds of fault, a query can take any time. None is a mix of all kinds.
SLOW_KINDS = (FaultKind.THROTTLE, None)


@attrs.frozen
class Report:
    """
    The result of one run.

    :ivar description: what you need to repeat the run.
    :ivar operations: the number of operations that were checked.
    :ivar agent_failure: how the agent itself failed. The run then proves nothing.
    """

    description: str
    operations: int
    violations: tuple[str, ...]
    agent_failure: str = ""

    def __str__(self) -> str:
        return "\n  ".join([self.description, *self.violations])


@attrs.frozen
class FixedPlan:
    """A `FaultPlan` with at most one fault for each connection, by the connection's number."""

    faults: dict[int, Fault]

    def __call__(self, number: int) -> list[Fault]:
        if number in self.faults:
            return [self.faults[number]]
        return []

    def __str__(self) -> str:
        return "; ".join(f"connection {number}: {fault}" for number, fault in self.faults.items())


@functools.cache
def operation_names(api: str) -> tuple[str, ...]:
    env = MemoryEnvironment(no_faults, seed=1)
    checker = Checker(env.clock)
    checker.stop()
    workload = WORKLOADS[api](env, checker, random.Random(1), "x", force_timeouts=False)
    return tuple(workload.operations)


def run_in_memory(
    description: str, checker: Checker, env: MemoryEnvironment, scenario: Coroutine[Any, Any, None]
) -> Report:
    """Run a scenario to its end, and check that it leaves no timers."""

    async def run_and_close() -> None:
        await scenario
        await env.cluster.close()

    try:
        env.run_until_complete(run_and_close())
        for call in env.clock.getDelayedCalls():
            checker.add_violation(f"left in the reactor: {call}")
    except Exception:
        checker.add_violation(f"the run itself failed: {Failure().getTraceback()}")
    finally:
        checker.stop()
    return Report(description, len(checker.operations), tuple(checker.violations))


# -- a fault at every byte


def run_all_operations(api: str, env: MemoryEnvironment) -> Report:
    """Run each operation of an API once, in order, without cancelling any."""
    checker = Checker(env.clock, SECRETS)
    workload = WORKLOADS[api](env, checker, random.Random(1), "e", force_timeouts=False)
    steps = [name for name in operation_names(api) if name != "cancel"]
    description = f"{api}, {env.injector.plan}"
    return run_in_memory(description, checker, env, run_and_check(workload, steps))


def run_with_plan(api: str, plan: FixedPlan) -> Report:
    return run_all_operations(api, MemoryEnvironment(plan, seed=1, auth_key=AUTH_KEY))


def plans_for_every_byte(api: str, kind: FaultKind) -> Iterator[FixedPlan]:
    """Yield a plan for each byte at which `run_all_operations` can be interrupted."""
    env = MemoryEnvironment(no_faults, seed=1, auth_key=AUTH_KEY)
    report = run_all_operations(api, env)
    assert not report.violations, report

    for number, byte_count in enumerate(env.traffic.byte_counts):
        for direction in Direction:
            for offset in range(byte_count[direction] + 1):
                yield FixedPlan({number: Fault(kind, direction, offset)})


# -- random operations and faults


def random_steps(rng: random.Random, api: str, count: int) -> list[str]:
    """Choose operations, and pauses between them."""
    names = [*operation_names(api), "event", "event", "event", "freeze"]
    steps = []
    for _ in range(count):
        if rng.random() < 0.4:
            milliseconds = rng.choice((0, 1, 5, 30, 200, 600))
            steps.append(f"wait {milliseconds}")
        steps.append(rng.choice(names))
    return steps


def random_plan(rng: random.Random, kind: FaultKind | None) -> FixedPlan:
    """Choose faults for some of the first connections. Without a *kind*, mix all kinds."""
    faults = {}
    for number in range(rng.randrange(1, 7)):
        if rng.random() < 0.8:
            chosen_kind = kind or rng.choice(list(FaultKind))
            max_offset = rng.choice((60, 400, 3000))
            faults[number] = random_fault(rng, chosen_kind, max_offset)
    return FixedPlan(faults)


def run_random_in_memory(api: str, kind: FaultKind | None, seed: str) -> Report:
    rng = random.Random(seed)
    plan = random_plan(rng, kind)
    steps = random_steps(rng, api, rng.randrange(5, 30))

    env = MemoryEnvironment(plan, rng.randrange(2**31), AUTH_KEY)
    checker = Checker(env.clock, SECRETS)
    workload_rng = random.Random(rng.randrange(2**31))
    workload = WORKLOADS[api](env, checker, workload_rng, "e", force_timeouts=kind in SLOW_KINDS)

    description = f"{api}, seed {seed}: {plan}"
    return run_in_memory(description, checker, env, run_and_check(workload, steps))


async def run_random_on_real_agent(
    agent: Agent, api: str, kind: FaultKind | None, seed: str
) -> Report:
    rng = random.Random(seed)
    plan = random_plan(rng, kind)
    steps = random_steps(rng, api, rng.randrange(5, 20))

    env = RealEnvironment(plan, agent)
    checker = Checker(env.clock, SECRETS, grace=env.grace)
    workload_rng = random.Random(rng.randrange(2**31))
    prefix = f"r{rng.randrange(16**8):08x}"  # Several runs share the agent.
    workload = WORKLOADS[api](env, checker, workload_rng, prefix, force_timeouts=kind in SLOW_KINDS)

    try:
        await run_and_check(workload, steps)
    except error.ConnectError as reason:
        checker.agent_failure = f"it is unreachable: {reason}"
    finally:
        await env.close()
        checker.stop()
    if env.injector.relays:
        checker.add_violation(f"connections are left: {env.injector.relays}")

    description = f"{api} on a real agent, seed {seed}: {plan}"
    if checker.agent_failure:
        return Report(description, len(checker.operations), (), checker.agent_failure)
    return Report(description, len(checker.operations), tuple(checker.violations))
