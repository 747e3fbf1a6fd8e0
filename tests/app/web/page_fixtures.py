"""The fixtures of the tests of the page in a browser."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from tests.app.web.browser import Browser
from tests.app.web.firefox import Firefox
from tests.app.web.served_page import PageServer, running_browser
from tests.helpers.in_reactor import wait_for
from txserf.embedded import EmbeddedCluster

Serve = Callable[..., PageServer]

#: Runs a test in both browsers. It must not call `Page.send`, whose commands differ.
also_in_firefox = pytest.mark.parametrize(
    "browser", [Browser, Firefox], ids=["chromium", "firefox"], indirect=True
)


@pytest.fixture(scope="module")
def browser(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Browser]:
    """A headless browser, by default Chromium. Where there is none, the test is skipped."""
    kind = getattr(request, "param", Browser)
    with running_browser(tmp_path_factory.mktemp("browser"), kind) as running:
        yield running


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
