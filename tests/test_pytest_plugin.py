"""The pytest fixtures ``serf_cluster`` and ``serf``, which come with an installed txserf."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet.task import Clock

import txserf
from txserf.embedded import EmbeddedCluster


@pytest.mark.serf_cluster(Clock(), nodes=2, seed=1)
def test_the_marker_configures_the_cluster(serf_cluster: EmbeddedCluster) -> None:
    assert list(serf_cluster.agents) == ["n1", "n2"]


def test_the_default_cluster_has_one_agent(serf_cluster: EmbeddedCluster) -> None:
    assert list(serf_cluster.agents) == ["n1"]


@pytest.mark.serf_cluster(Clock(), 3)  # nodes must be a keyword
def test_the_marker_refuses_invalid_arguments(request: pytest.FixtureRequest) -> None:
    with pytest.raises(TypeError, match="positional"):
        request.getfixturevalue("serf_cluster")


CLOCK = Clock()


@pytest.fixture
def no_timers_left() -> Iterator[None]:
    """Check `CLOCK` after the fixtures that follow this one have ended."""
    yield
    CLOCK.advance(0)
    assert CLOCK.calls == []


@pytest.mark.serf_cluster(reactor=CLOCK, auth_key="s3cret")
def test_serf_is_connected_to_the_cluster_until_the_test_ends(
    no_timers_left: None, serf_cluster: EmbeddedCluster, serf: txserf.Serf
) -> None:
    serf_cluster.settle(CLOCK)
    assert serf_cluster.agents["n1"].connections == 1
    members: list[txserf.Member] = []
    serf.members().addCallback(members.extend)
    serf_cluster.settle(CLOCK)
    assert [member.name for member in members] == ["n1"]


@pytest.mark.subprocess
def test_importing_txserf_does_not_need_pytest() -> None:
    code = (
        "import sys; sys.modules['pytest'] = None; "
        "import txserf.embedded, txserf; txserf.Serf, txserf.Client"
    )
    subprocess.run([sys.executable, "-c", code], check=True, cwd=Path(txserf.__file__).parents[1])


def test_a_conftest_may_name_the_installed_plugin(pytestconfig: pytest.Config) -> None:
    """This is what ``pytest_plugins`` does. It fails unless the entry point has the same name."""
    pytestconfig.pluginmanager.import_plugin("txserf.pytest_plugin")
