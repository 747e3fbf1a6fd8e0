"""A user's program with asyncio. mypy and pyright check it; every ignore marks a mistake."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import assert_type

import txserf
from txserf.aio import ClusterView, JoinError, QueryEvent, Serf, SerfState


class JobRouter(txserf.Router[Serf]):
    jobs: asyncio.Queue[bytes]


@asynccontextmanager
async def lifespan(router: JobRouter) -> AsyncGenerator[None]:
    router.jobs = asyncio.Queue()
    yield
    await router.serf.event("goodbye")


router = JobRouter(lifespan=lifespan)
txserf.Router[Serf](lifespan=lifespan)  # type: ignore[arg-type]


@router.query("name")
async def name(event: QueryEvent) -> None:
    me = await router.serf.me()
    await asyncio.create_task(event.respond(me.name))


@router.query("load")
def load(event: txserf.QueryEvent) -> str:
    return "0.31"


@router.user_event("deploy")
async def deploy(event: txserf.UserEvent) -> None:
    await router.serf.set_tags({"version": event.payload.decode()})


async def call(serf: Serf) -> None:
    assert_type(await serf.members(status="alive"), list[txserf.Member])
    assert_type(await serf.query("load", nodes=["n1"]), txserf.QueryResult)
    assert_type(await serf.install_key("gossip key"), txserf.KeyReply)
    await serf.advertise({"role": "web"}).when_set(5)
    await serf.event(1)  # type: ignore[arg-type]
    try:
        await serf.join(["10.0.0.2"])
    except JoinError as error:
        assert_type(error.joined, int)


async def follow(serf: Serf) -> None:
    serf.stream("user:deploy").add_callback(deploy)
    async with serf.stream() as events:
        assert_type(events.is_active, bool)
        async for event in events:
            assert_type(event, txserf.UserEvent | txserf.MemberEvent | QueryEvent)
    async for item in serf.stream(gaps=True):
        assert_type(item, txserf.UserEvent | txserf.MemberEvent | QueryEvent | txserf.Gap)
    async for line in serf.monitor():
        assert_type(line, txserf.LogLine)


async def main() -> None:
    async with Serf(auth_key="RPC key") as serf, ClusterView(serf) as view:
        serf.on_state_change(lambda state: assert_type(state, SerfState))
        assert_type(view.members["n1"], txserf.Member)
        assert_type(view.select(role="web"), list[txserf.Member])
        assert_type(await view.wait_for(2, role="web"), list[txserf.Member])
        async with serf.handling(router, concurrency=2) as service, view.changes() as changes:
            assert_type(service.queued, int)
            async for change in changes:
                assert_type(change, txserf.Change)
