"""The parts of txserf that a wheel can lose. .ci/release runs this outside of the checkout."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
from twisted.internet.endpoints import clientFromString
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock

import txserf

CLOCK = Clock()


def test_the_twistd_plugin_serves_the_page():
    twistd = Path(sys.executable).with_name("twistd")
    options = ["--embedded=1", "--http=tcp:0:interface=127.0.0.1"]
    command = [twistd, "--nodaemon", "--pidfile=", "txserf", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            matches = (re.search(r"http://127\.0\.0\.1:\d+", line) for line in process.stdout)
            address = next(filter(None, matches))[0]
            with build_opener(ProxyHandler({})).open(address, timeout=60) as page:
                assert b"<html" in page.read()
        finally:
            process.kill()


def test_twisted_finds_the_plugin_for_endpoints():
    endpoint = clientFromString(MemoryReactorClock(), "serf:role=web:port=8080")
    assert isinstance(endpoint, txserf.ServiceEndpoint)


@pytest.mark.serf_cluster(reactor=CLOCK)
def test_pytest_finds_the_fixtures(serf_cluster, serf):
    members = []
    serf.members().addCallback(members.extend)
    serf_cluster.settle(CLOCK)
    assert [member.name for member in members] == ["n1"]
