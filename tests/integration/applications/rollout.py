"""A rolling restart in classic Twisted: callbacks and ``inlineCallbacks``, without ``async``."""

from collections.abc import Callable, Generator
from typing import Any

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred, gatherResults, inlineCallbacks

import txserf


def make_service(serf: txserf.Serf, restart: Callable[[], Deferred[Any]]) -> MultiService:
    """
    Return the service of a node.

    The event ``rollout`` names a node, which restarts all nodes in turn and reports in a tag.
    """
    view = txserf.ClusterView(serf)
    router = txserf.Router()

    @router.query("restart")
    def restart_this_node(event: txserf.QueryEvent) -> Deferred[str]:
        return restart().addCallback(lambda _: "restarted")

    @router.user_event("rollout")
    @inlineCallbacks
    def roll_out(event: txserf.UserEvent) -> Generator[Deferred[Any], Any]:
        lookups: list[Deferred[Any]] = [serf.me(), view.when_ready()]
        local_node, _ = yield gatherResults(lookups)
        if local_node.name != event.payload.decode():
            return
        for member in view.select():
            result = yield serf.query("restart", nodes=[member.name], expect="all", timeout=30)
            if result.missing:
                yield serf.set_tags({"rollout": "failed"})
                return
        yield serf.set_tags({"rollout": "done"})

    handlers = router.bind(serf)
    handlers.setName("handlers")
    services = MultiService()
    for service in (serf, view, handlers):
        service.setServiceParent(services)
    return services
