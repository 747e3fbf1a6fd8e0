"""A cluster that is shown on the page: the site on a port, and a browser that looks at it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from tests.in_reactor import reactor, wait_for
from tests.web.browser import Browser, Page
from txserf.serf.serf import Serf
from txserf.web.app import WebApp

#: The token of the site's actions.
TOKEN = b"open sesame"


class PageServer:
    """
    The site of a cluster, and the pages that are open on it.

    :param browser: opens the pages.
    :param hosts: the agents, or their endpoints.
    :ivar serf: the site's connection.
    :ivar live: what the site shows.
    :ivar broadcaster: the site's clients of events.
    """

    def __init__(self, browser: Browser, hosts: Any, token: bytes | None = TOKEN) -> None:
        self._browser = browser
        self.serf = Serf(hosts)
        self.serf.factory.maxDelay = 0.2  # else it looks for a lost agent less and less often
        app = WebApp(self.serf, token=lambda: token)
        self.monitor = app.monitor
        self._site = app.site
        self.broadcaster = app.broadcaster
        self._pages: list[Page] = []
        self._console_errors_allowed = False
        self.serf.startService()
        self.monitor.startService()
        self._number = 0
        self.listen()

    def listen(self) -> None:
        """Listen, on the port that it had before if there was one."""
        self._port: Any = reactor.listenTCP(self._number, self._site, interface="127.0.0.1")
        self._number = self._port.getHost().port

    async def stop_listening(self) -> None:
        """Answer no more. A browser notes in its console that it is so."""
        self.allow_console_errors()
        await self._port.stopListening()
        self._site.close()

    def allow_console_errors(self) -> None:
        """Let errors in the console pass."""
        self._console_errors_allowed = True

    @property
    def url(self) -> str:
        """The address of the page."""
        return f"http://127.0.0.1:{self._number}/"

    async def open(self, **look: Any) -> Page:
        """Open the page."""
        page = await self._browser.open(self.url, **look)
        self._pages.append(page)
        return page

    def check(self) -> None:
        """Check that no page had an error, and that none asked another host for anything."""
        for page in self._pages:
            assert page.errors == [] or self._console_errors_allowed
            assert [url for url in page.requests if not url.startswith(self.url)] == []

    async def close(self) -> None:
        """Close the pages, the site and its connection."""
        for page in self._pages:
            await page.close()
        await self._port.stopListening()
        self._site.close()
        await self.monitor.stopService()
        await self.serf.close()


def row_of(name: str) -> str:
    """Return an expression for the row of a member in the list."""
    rows = "[...document.querySelectorAll('#row-container .row:not([hidden])')]"
    return f"{rows}.find((row) => row.querySelector('.name').textContent === {json.dumps(name)})"


async def wait_for_status(page: Page, name: str, status: str) -> None:
    """Wait until the list shows a member in that status."""
    await page.wait_until(f"{row_of(name)}.dataset.status === {json.dumps(status)}")


@contextmanager
def running_browser(folder: Path) -> Iterator[Browser]:
    """Start a browser for synchronous code, such as a fixture, and end it."""
    browser = Browser(folder)
    yield browser
    wait_for(Deferred.fromCoroutine(browser.close()))


@contextmanager
def shown_to(browser: Browser) -> Iterator[Any]:
    """Yield a function that makes a `PageServer` of the same arguments; all are checked and closed at the end."""
    made: list[PageServer] = []

    def show(*arguments: Any, **options: Any) -> PageServer:
        made.append(PageServer(browser, *arguments, **options))
        return made[-1]

    yield show
    for each in made:
        wait_for(Deferred.fromCoroutine(each.close()))
    for each in made:
        each.check()
