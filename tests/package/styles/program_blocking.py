"""A user's program with threads. mypy and pyright check it; every ignore marks a mistake."""

from typing import assert_type

import txserf
from txserf.blocking import ClusterView, JoinError, QueryEvent, Serf, SerfState

router = txserf.Router[Serf]()


@router.query("name")
def name(event: QueryEvent) -> None:
    me = router.serf.me()
    event.respond(me.name)


@router.query("load")
def load(event: txserf.QueryEvent) -> str:
    return "0.31"


@router.user_event("deploy")
def deploy(event: txserf.UserEvent) -> None:
    router.serf.set_tags({"version": event.payload.decode()})


def call(serf: Serf) -> None:
    assert_type(serf.members(status="alive"), list[txserf.Member])
    assert_type(serf.query("load", nodes=["n1"]), txserf.QueryResult)
    assert_type(serf.install_key("gossip key"), txserf.KeyReply)
    serf.advertise({"role": "web"}).when_set(5)
    serf.event(1)  # type: ignore[arg-type]
    try:
        serf.join(["10.0.0.2"])
    except JoinError as error:
        assert_type(error.joined, int)


def follow(serf: Serf) -> None:
    serf.stream("user:deploy").add_callback(deploy)
    with serf.stream() as events:
        assert_type(events.is_active, bool)
        for event in events:
            assert_type(event, txserf.UserEvent | txserf.MemberEvent | QueryEvent)
    for item in serf.stream(gaps=True):
        assert_type(item, txserf.UserEvent | txserf.MemberEvent | QueryEvent | txserf.Gap)
    for line in serf.monitor():
        assert_type(line, txserf.LogLine)


def main() -> None:
    with Serf(auth_key="RPC key") as serf, ClusterView(serf) as view:
        serf.on_state_change(lambda state: assert_type(state, SerfState))
        assert_type(view.members["n1"], txserf.Member)
        assert_type(view.select(role="web"), list[txserf.Member])
        assert_type(view.wait_for(2, role="web"), list[txserf.Member])
        with serf.handling(router, concurrency=2) as service, view.changes() as changes:
            assert_type(service.queued, int)
            for change in changes:
                assert_type(change, txserf.Change)
