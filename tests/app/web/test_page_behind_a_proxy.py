"""The page in a real browser: a proxy responds in place of txserf, because a login has expired."""

from functools import partial

import pytest
from twisted.web.server import Request

from tests.app.web.page_fixtures import *  # noqa: F403  # pytest finds fixtures by their names
from tests.app.web.page_fixtures import Serve, also_in_firefox
from tests.app.web.served_page import (
    TOKEN,
    open_details,
    open_live_page,
    submit_dialog,
    wait_for_error,
    wait_for_status,
)
from tests.helpers.in_reactor import in_reactor
from txserf._core.rpc.model import Answer
from txserf.embedded import EmbeddedCluster

pytestmark = [pytest.mark.subprocess, pytest.mark.slow_or_extra]

_LOG_IN = "a proxy has responded in place of txserf; reload the page to log in again"
_TEXT_BY_STATUS = {
    200: f"It may have been sent, despite this error: {_LOG_IN}",
    302: f"It may have been sent, despite this error: {_LOG_IN}",
    401: "Nothing was sent: HTTP status 401 from a proxy",
    403: "Nothing was sent: HTTP status 403 from a proxy",
}


def _login_page(status: int, request: Request) -> bytes:
    request.setResponseCode(status)
    request.setHeader("content-type", "text/html")
    request.setHeader("location", "index.html")
    return b"<h1>Log in</h1>"


@also_in_firefox
@pytest.mark.parametrize(
    ("path", "button"),
    [
        (b"/event", "#send-event"),
        (b"/query", "#send-query"),
        (b"/force-leave", "#details-actions button"),
    ],
    ids=["event", "query", "force-leave"],
)
@in_reactor
async def test_a_login_page_does_not_count_as_sent(
    serve: Serve, cluster: EmbeddedCluster, path: bytes, button: str
) -> None:
    server = serve()
    server.allow_console_errors()
    page = await open_live_page(server)
    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")
    await open_details(page, "n3")

    await page.click(button)
    for status, text in _TEXT_BY_STATUS.items():
        server.post_routes[path] = partial(_login_page, status)
        await submit_dialog(page, name="deploy", token=TOKEN.decode())
        assert await wait_for_error(page, "sent") == text, status


@also_in_firefox
@in_reactor
async def test_a_login_page_in_place_of_the_answers_is_explained(serve: Serve) -> None:
    server = serve()
    page = await open_live_page(server)
    with server.monitor.history.record_query("load", b"") as recorder:
        recorder.add_response(Answer("n2", b"idle"))
    await page.click(".token-link")

    server.routes[b"/history"] = partial(_login_page, 200)
    await submit_dialog(page, token=TOKEN.decode())
    assert await wait_for_error(page, " ") == _LOG_IN
