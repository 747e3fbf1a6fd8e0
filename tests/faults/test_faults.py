"""
Runs with random faults, and fuzzers: nothing that is promised is broken.

The runs are the same each time. ``python -m tests.faults`` makes others.
"""

from __future__ import annotations

import gc
import itertools
import os
from collections.abc import Iterable, Iterator

import pytest
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import Clock, deferLater

from tests.agents import Agent, cluster
from tests.faults.chaos import numbered_run
from tests.faults.checker import Witness
from tests.faults.environments import in_reactor as left_in
from tests.faults.environments import wait_until
from tests.faults.faults import Kind
from tests.faults.fuzzers import FUZZERS
from tests.faults.scenarios import (
    AUTH_KEY,
    Report,
    cut_run,
    places,
    random_memory_run,
    random_real_run,
)
from tests.faults.workloads import PROGRAMS
from tests.in_reactor import in_reactor, reactor

#: How many times as many runs as usual.
TIMES = int(os.environ.get("FAULTS", "1"))
SEED = os.environ.get("FAULTS_SEED", "sample")

#: The session is broken at one of so many places. A silence takes more time than the others.
STEPS = {Kind.CUT: 61, Kind.RESET: 61, Kind.HALF_CLOSE: 61, Kind.SILENCE: 199}

KINDS = [pytest.param(kind, id=kind.value if kind else "all kinds") for kind in (*Kind, None)]


def check(reports: Iterable[Report]) -> None:
    """Make the runs, and fail with all that was wrong, also with Deferreds that failed and that nobody heard."""
    witness = Witness(Clock())
    wrong = [str(report) for report in reports if report.violations]
    gc.collect()
    witness.leave()
    assert [*wrong, *witness.violations] == []


@pytest.mark.parametrize("kind", STEPS, ids=lambda kind: kind.value)
@pytest.mark.parametrize("face", PROGRAMS)
def test_a_session_that_breaks_at_any_byte(face: str, kind: Kind) -> None:
    chosen = itertools.islice(places(face, [kind]), 0, None, max(1, STEPS[kind] // TIMES))
    check(cut_run(face, number, fault) for number, fault in chosen)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("face", PROGRAMS)
def test_a_random_program_with_random_faults(face: str, kind: Kind | None) -> None:
    check(random_memory_run(face, kind, f"{SEED}/{kind}/{number}") for number in range(25 * TIMES))


@pytest.mark.parametrize("name", FUZZERS)
def test_anything(name: str) -> None:
    check(FUZZERS[name](f"{SEED}/{number}") for number in range(100 * TIMES))


@pytest.fixture(scope="module")
def agent_with_key() -> Iterator[Agent]:
    """One agent, for all tests of this module."""
    with cluster(1, rpc_auth=AUTH_KEY) as (agent,):
        yield agent


@pytest.mark.real
@pytest.mark.parametrize("face", PROGRAMS)
@pytest.mark.parametrize("turn", range(TIMES))
@in_reactor
async def test_a_random_program_on_a_real_agent(
    face: str, turn: int, agent_with_key: Agent
) -> None:
    await deferLater(
        reactor, 0
    )  # it may have begun with this test, and has a few readers of its own
    before = left_in(reactor)
    runs = [
        Deferred.fromCoroutine(
            random_real_run(reactor, agent_with_key, face, kind, f"{SEED}/{turn}/{number}")
        )
        for number, kind in enumerate([None, None, *Kind])
    ]
    reports = await gatherResults(runs, consumeErrors=True)
    if any(report.agent_failed for report in reports):
        agent_with_key.restart()
    check(reports)
    # A socket that was closed a moment ago is gone in one of the next turns.
    assert await wait_until(reactor, lambda: left_in(reactor) <= before, 1.0)


@pytest.mark.real
@in_reactor
async def test_the_service_handles_each_event_once() -> None:
    report = await numbered_run(reactor, 3.0 * TIMES)
    assert report.operations > 0
    assert report.violations == ()
