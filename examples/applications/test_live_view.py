"""Run it with ``pytest test_live_view.py``. It needs pytest-asyncio."""

import pytest

import txserf

pytestmark = pytest.mark.asyncio


async def first_failure(view):  # the code that you want to test
    async for change in view.changes():
        if change.new is not None and change.new.status == "failed":
            return change.name


async def test_a_failure_is_noticed(serf_cluster):
    serf_cluster.add("web-1", tags={"role": "web"})
    async with (
        txserf.aio.Serf(serf_cluster.endpoints()) as serf,
        txserf.aio.ClusterView(serf) as view,
    ):
        serf_cluster.fail("web-1")
        assert await first_failure(view) == "web-1"
