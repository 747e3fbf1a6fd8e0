"""The benchmarks run. No time is checked."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks import large_cluster
from tests.helpers.paths import ROOT

pytestmark = pytest.mark.subprocess


def test_the_benchmarks_compare_the_events_of_txserf_with_msgpack() -> None:
    options = ("--only=events", "--worker", "--values=1", "--warmups=0", "--loops=10")
    argv = [sys.executable, "-m", "benchmarks", *options]
    output = subprocess.check_output(argv, cwd=ROOT, text=True)
    assert output.count(" times as fast as msgpack alone") == 3, output


@pytest.mark.slow_or_extra
@pytest.mark.real
@pytest.mark.linux
def test_a_real_agent_accepts_the_fake_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_cluster, "SECONDS", 0.3)
    monkeypatch.setattr(large_cluster, "SAMPLES", 1)
    assert "failure to file: median" in large_cluster.measure(100)
