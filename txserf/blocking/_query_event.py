"""Queries that any thread can answer."""

from functools import partial
from typing import Any

from txserf._core.rpc import model
from txserf._core.rpc.model import with_responder
from txserf.blocking._thread import reactor_thread


class QueryEvent(model.QueryEvent, frozen=True):
    """A `txserf.QueryEvent` that was received by `txserf.blocking`."""

    def respond(self, payload: bytes | str = b"") -> None:  # type: ignore[override]  # it waits
        """Answer, and wait until the agent has accepted it; see `txserf.QueryEvent.respond`."""
        model.send_response(self, payload)


def make_thread_safe(item: Any) -> Any:
    """Return an item that any thread can use. Only a query needs a replacement."""
    if type(item) is not model.QueryEvent:
        return item
    thread = reactor_thread()
    query = QueryEvent(item.id, item.name, item.payload, item.ltime)

    def respond(query_id: int, payload: bytes) -> Any:
        return thread.call(partial(item.respond, payload))

    return with_responder(query, respond)
