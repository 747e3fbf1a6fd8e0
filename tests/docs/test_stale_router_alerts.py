"""The shipped alerts fire for the real metrics of a router that cannot catch up."""

import json
import os
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

import txserf
from tests.helpers.documented_files import documented_file
from txserf._app.web.app import WebApp
from txserf._app.web.metrics import HandlerMetrics, Metrics
from txserf.embedded import EmbeddedCluster

PROMETHEUS = os.environ.get("PROMETHEUS_BINARY") or shutil.which("prometheus")
INTERVAL = 15  # seconds between two scrapes
MINUTES = 30

pytestmark = [
    pytest.mark.slow_or_extra,
    pytest.mark.subprocess,
    pytest.mark.skipif(PROMETHEUS is None, reason="no prometheus in $PROMETHEUS_BINARY or on PATH"),
]

#: A catch-up function that gets the minutes since the start.
Load = Callable[[float], Deferred[None]]


def scrape_a_router(load: Load) -> dict[str, list[str]]:
    """Run a router in simulated time, and return the values of the series that the alerts read."""
    clock = Clock()
    cluster = EmbeddedCluster(clock)
    serf = txserf.Serf(cluster.endpoints())
    router = txserf.Router()
    router.catch_up(lambda: load(clock.seconds() / 60))
    observer = HandlerMetrics()
    service = router.bind(serf, observer=observer)
    monitor = WebApp(serf).monitor
    metrics = Metrics(
        serf, service, observer, lambda: False, monitor, lambda: service.why_not_ready
    )
    service.startService()
    monitor.startService()

    wanted = r"(?m)^(serf_agent_up|txserf_healthy|txserf_handler_results_total)(?:{(.*)})? (.*)"
    series = defaultdict(list)
    while clock.seconds() <= 60 * MINUTES:
        for name, labels, value in re.findall(wanted, metrics.exposition("")[0].decode()):
            series[f'{name}{{job="txserf",{labels}}}'].append(value)
        clock.pump([0.25] * 4 * INTERVAL)
    return series


def works(minutes: float) -> Deferred[None]:
    return succeed(None)


def fails(minutes: float) -> Deferred[None]:
    return fail(OSError("the database is down"))


def hangs(minutes: float) -> Deferred[None]:
    return Deferred()


def during(start: float, end: float, load: Load) -> Load:
    return lambda minutes: load(minutes) if start <= minutes < end else works(minutes)


@pytest.mark.parametrize(
    ("load", "alert", "fires"),
    [
        pytest.param(fails, "TxserfUnhealthy", True, id="never ready"),
        pytest.param(hangs, "TxserfUnhealthy", True, id="the first call hangs"),
        pytest.param(fails, "TxserfHandlerFailed", True, id="all calls fail"),
        pytest.param(during(1, 99, fails), "TxserfHandlerFailed", True, id="regular calls fail"),
        pytest.param(during(1, 99, hangs), "TxserfHandlerFailed", True, id="regular calls hang"),
        pytest.param(during(0, 4, fails), "Txserf.*", False, id="recovered"),
    ],
)
def test_an_alert_fires_for_as_long_as_a_router_is_stale(
    load: Load, alert: str, fires: bool, tmp_path: Path
) -> None:
    series = scrape_a_router(load)
    firing = f'count(ALERTS{{alertname=~"{alert}",alertstate="firing"}}) or vector(0)'
    test = {
        "interval": f"{INTERVAL}s",
        "input_series": [{"series": name, "values": " ".join(series[name])} for name in series],
        "promql_expr_test": [
            {"expr": firing, "eval_time": f"{minute}m", "exp_samples": [{"value": int(fires)}]}
            for minute in range(MINUTES // 2, MINUTES + 1)
        ],
    }
    (tmp_path / "alerts.yml").write_text(documented_file("/etc/prometheus/alerts.yml"))
    path = tmp_path / "test.json"
    path.write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [test]}))
    subprocess.run([Path(str(PROMETHEUS)).with_name("promtool"), "test", "rules", path], check=True)
