"""Run it with ``pytest test_deploy_handler.py``."""

from pathlib import Path

import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

import txserf


def make_router(version_file: Path) -> txserf.Router:  # the code that you want to test
    router = txserf.Router()

    @router.user_event("deploy")
    async def deploy(event: txserf.UserEvent) -> None:
        await deferToThread(version_file.write_bytes, event.payload)

    return router


@pytest_twisted.ensureDeferred
async def test_a_deploy_writes_the_version(serf: txserf.Serf, tmp_path: Path) -> None:
    router = make_router(tmp_path / "version")
    handled: Deferred[txserf.UserEvent] = Deferred()
    router.user_event("deploy")(handled.callback)  # runs after your handlers

    async with serf.handling(router):
        await serf.event("deploy", b"v2")
        await handled.addTimeout(10, serf.clock)

    assert (tmp_path / "version").read_bytes() == b"v2"
