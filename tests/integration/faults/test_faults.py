"""
txserf keeps its promises under injected faults and against fuzzers.

These tests always use the same seed. ``python -m tests.integration.faults`` repeats them with
other seeds.
"""

import gc
import itertools
import os
from collections.abc import Iterable, Iterator

import pytest
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import Clock, deferLater

from tests.helpers.agents import Agent, cluster
from tests.helpers.faults import FaultKind
from tests.helpers.in_reactor import TEST_TIMEOUT, in_reactor, reactor
from tests.integration.faults.chaos import run_chaos_test
from tests.integration.faults.checker import Checker
from tests.integration.faults.environments import wait_until
from tests.integration.faults.fuzzers import FUZZERS
from tests.integration.faults.scenarios import (
    AUTH_KEY,
    Report,
    plans_for_every_byte,
    run_random_in_memory,
    run_random_on_real_agent,
    run_with_plan,
)
from tests.integration.faults.workloads import WORKLOADS

#: Multiplies the number of runs.
SCALE = int(os.environ.get("FAULTS", "1"))
SEED = os.environ.get("FAULTS_SEED", "sample")

#: The distance in bytes between two tested positions. Runs with a silence take longer than others.
STRIDES = {FaultKind.CUT: 61, FaultKind.RESET: 61, FaultKind.HALF_CLOSE: 61, FaultKind.SILENCE: 199}

#: None is a mix of all kinds.
KINDS = [*FaultKind, None]


def assert_no_violations(reports: Iterable[Report]) -> None:
    """Fail if a report has violations, or if producing the reports left an unhandled error."""
    checker = Checker(Clock())
    violations = [str(report) for report in reports if report.violations]
    gc.collect()
    checker.stop()
    assert [*violations, *checker.violations] == []


def reactor_resources() -> set[object]:
    return {*reactor.getDelayedCalls(), *reactor.getReaders(), *reactor.getWriters()}


@pytest.mark.slow_or_extra
@pytest.mark.parametrize("kind", STRIDES)
@pytest.mark.parametrize("api", WORKLOADS)
def test_a_connection_may_break_at_any_byte(api: str, kind: FaultKind) -> None:
    stride = max(1, STRIDES[kind] // SCALE)
    plans = itertools.islice(plans_for_every_byte(api, kind), 0, None, stride)
    assert_no_violations(run_with_plan(api, plan) for plan in plans)


@pytest.mark.slow_or_extra
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("api", WORKLOADS)
def test_random_operations_survive_random_faults(api: str, kind: FaultKind | None) -> None:
    seeds = [f"{SEED}/{kind}/{number}" for number in range(25 * SCALE)]
    assert_no_violations(run_random_in_memory(api, kind, seed) for seed in seeds)


@pytest.mark.slow_or_extra
@pytest.mark.parametrize("target", FUZZERS)
def test_garbage_from_the_peer_does_no_harm(target: str) -> None:
    fuzz = FUZZERS[target]
    assert_no_violations(fuzz(f"{SEED}/{number}") for number in range(100 * SCALE))


@pytest.fixture(scope="module")
def agent_with_key() -> Iterator[Agent]:
    """One agent, for all tests of this module."""
    with cluster(1, rpc_auth=AUTH_KEY) as (agent,):
        yield agent


@pytest.mark.slow_or_extra
@pytest.mark.real
@pytest.mark.parametrize("api", WORKLOADS)
@pytest.mark.parametrize("repetition", range(SCALE))
@in_reactor
async def test_random_operations_survive_faults_on_a_real_agent(
    api: str, repetition: int, agent_with_key: Agent
) -> None:
    # The reactor may have just started, and adds a few readers of its own.
    await deferLater(reactor, 0)
    before = reactor_resources()

    runs = []
    for number, kind in enumerate([None, None, *FaultKind]):
        run = run_random_on_real_agent(agent_with_key, api, kind, f"{SEED}/{repetition}/{number}")
        runs.append(Deferred.fromCoroutine(run))
    reports = await gatherResults(runs, consumeErrors=True)
    if any(report.agent_failure for report in reports):
        agent_with_key.restart()
    assert_no_violations(reports)

    # The reactor needs a few more turns to remove the sockets that were just closed.
    assert await wait_until(reactor, lambda: reactor_resources() <= before, TEST_TIMEOUT)


@pytest.mark.real
@in_reactor
async def test_the_service_handles_each_event_once() -> None:
    report = await run_chaos_test(seconds=3.0 * SCALE)
    assert report.operations > 0
    assert report.violations == ()
