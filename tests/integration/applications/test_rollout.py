"""An application without ``async``, tested with trial, and as a daemon on real agents."""

import os
import signal
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred, inlineCallbacks, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

import txserf
from tests.helpers.agents import HANG_TIMEOUT, Agent, holds_in_time, serf_binary
from tests.helpers.agents import cluster as real_cluster
from tests.helpers.program import Program, run_program
from tests.integration.applications.rollout import make_service
from txserf.embedded import EmbeddedCluster

TAC = Path(__file__).with_name("rollout.tac")


class RolloutTests(TestCase):
    __test__ = False  # only trial runs these, because it also checks that the reactor is clean

    def test_a_node_that_does_not_come_back_ends_the_rollout(self) -> None:
        clock = Clock()
        cluster = EmbeddedCluster(clock, nodes=2)
        restarts: list[Deferred[None]] = []

        def restart() -> Deferred[None]:
            restarts.append(Deferred())
            return restarts[-1]

        for endpoint in cluster.endpoints():
            serf = txserf.Serf(endpoint, reactor=clock)
            make_service(serf, restart).startService()
        cluster.settle(clock)
        serf.event("rollout", "n2")
        clock.pump([0.5] * 80)
        self.assertEqual(len(restarts), 1)
        self.assertEqual(cluster.agents["n2"].tags, {"rollout": "failed"})

    @inlineCallbacks
    def test_a_rollout_on_a_real_agent_succeeds(self) -> Generator[Deferred[Any], Any]:
        stack = ExitStack()
        self.addCleanup(stack.close)
        (agent,) = stack.enter_context(real_cluster(1))
        serf = txserf.Serf(agent.rpc)
        services = make_service(serf, lambda: succeed(None))
        view = txserf.ClusterView(serf)
        view.setServiceParent(services)
        services.startService()
        self.addCleanup(services.stopService)
        yield services.getServiceNamed("handlers").when_active()
        yield serf.event("rollout", "n1")
        yield view.wait_for(1, rollout="done", timeout=HANG_TIMEOUT)


@pytest.mark.real
def test_it_passes_its_tests_with_trial(tmp_path: Path) -> None:
    serf_binary()  # skips this test if there is none
    with run_program("trial", __name__, folder=tmp_path, agents=[]) as trial:
        assert trial.process.wait() == 0, trial.output
        assert "PASSED (successes=2)" in trial.output


@contextmanager
def daemon(folder: Path, agent: Agent) -> Iterator[Program]:
    """Run the application in the background, as twistd does by default."""
    folder.mkdir()
    with run_program(
        "twistd", "-y", TAC, folder=folder, agents=[agent], log="twistd.log"
    ) as twistd:
        try:
            assert twistd.process.wait() == 0, twistd.output
            twistd.wait_for_output("subscribed")
            yield twistd
        finally:
            if (folder / "twistd.pid").exists():
                send_signal(folder, signal.SIGKILL)


def send_signal(folder: Path, number: signal.Signals) -> None:
    os.kill(int((folder / "twistd.pid").read_text()), number)


def test_daemons_restart_in_turn_and_still_answer_after_sigterm(
    tmp_path: Path, two_agents: list[Agent]
) -> None:
    n1, n2 = two_agents
    with daemon(tmp_path / "n1", n1) as first, daemon(tmp_path / "n2", n2) as second:
        n2.serf("event", "-coalesce=false", "rollout", "n2")
        first.wait_for_output("restarting")
        send_signal(tmp_path / "n1", signal.SIGTERM)
        first.wait_for_output("Received SIGTERM")
        assert "restarting" not in second.output

        (tmp_path / "n1" / "restarted").touch()
        second.wait_for_output("restarting")
        (tmp_path / "n2" / "restarted").touch()
        assert holds_in_time(lambda: "rollout=done" in n2.serf("members")), second.output
        first.wait_for_output("Server Shut Down")
        assert "Traceback" not in first.output + second.output
