"""The fixtures of the tests of the page in a browser."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from tests.app.web.browser import Browser
from tests.app.web.served_page import PageServer
from tests.helpers.in_reactor import wait_for
from txserf.embedded import EmbeddedCluster

Serve = Callable[..., PageServer]

# With --dist loadgroup, one worker runs all tests of a browser, which therefore starts only once.
IN_CHROMIUM = pytest.param("chromium", marks=pytest.mark.xdist_group("chromium"))
IN_FIREFOX = pytest.param("firefox", marks=pytest.mark.xdist_group("firefox"))

#: Runs a test in both browsers. It must not call `Page.send`, whose commands differ.
also_in_firefox = pytest.mark.parametrize("browser", [IN_CHROMIUM, IN_FIREFOX], indirect=True)


@pytest.fixture
def cluster() -> Iterator[EmbeddedCluster]:
    cluster = EmbeddedCluster(nodes=3, default_bind=True)

    cluster.failure_detection = 0.1
    yield cluster
    wait_for(cluster.close())


@pytest.fixture
def serve(cluster: EmbeddedCluster, browser: Browser) -> Iterator[Serve]:
    """A function that serves the page of some agents, by default of the first one."""
    servers: list[PageServer] = []

    def start_server(agents: Iterable[str] = ("n1",), **options: Any) -> PageServer:
        endpoints = [cluster.agents[name].endpoint() for name in agents]
        server = PageServer(browser, endpoints, **options)
        servers.append(server)
        return server

    yield start_server
    for server in servers:
        wait_for(Deferred.fromCoroutine(server.close()))
    for server in servers:
        server.check()
