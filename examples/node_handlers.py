"""
Run the handlers of a node: deploy by a script, answer queries for its load, print failed members.

    python node_handlers.py ./deploy.sh

The event's payload is the script's standard input. Try ``serf event deploy v2`` and
``serf query load``.
"""

from __future__ import annotations

import os
import sys

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react
from twisted.logger import globalLogBeginner, textFileLogObserver

import txserf

router = txserf.Router()


@router.query("load")
def load(event: txserf.QueryEvent) -> str:
    return f"{os.getloadavg()[0]:.2f}"


@router.user_event("deploy")
def deployed(event: txserf.UserEvent) -> None:
    print(f"deploy {event.ltime} is done", flush=True)


@router.member_event("failed", "join")
def changed(event: txserf.MemberEvent) -> None:
    names = [member.name for member in event.members]
    print(event.kind, *names, flush=True)


async def main(reactor: IReactorCore, script: str) -> None:
    # A running router reports its problems, such as a refused RPC key, in the log.
    globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)], redirectStandardIO=False)

    handlers = txserf.Router()
    handlers.add_script(f"user:deploy={script}")
    handlers.include(router)

    def finish() -> Deferred[None]:
        print("finishing what has come", flush=True)
        return service.stopService()

    async with txserf.Serf() as serf, serf.handling(handlers, handler_timeout=300) as service:
        reactor.addSystemEventTrigger("before", "shutdown", finish)
        print("waiting for events", flush=True)
        await Deferred()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    react(main, sys.argv[1:])
