"""
Run the handlers of a node: deploy by a script, answer queries for its load, print failed members.

    python node_handlers.py ./deploy.sh deploys.state

The event's payload is the script's standard input. Try ``serf event deploy v2`` and
``serf query load``. The log says whether the script has succeeded.

The state file is optional. With it, a replayed deploy is also skipped after a restart of this
program.
"""

import math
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


@router.member_event("failed", "join")
def changed(event: txserf.MemberEvent) -> None:
    names = [member.name for member in event.members]
    print(event.kind, names, flush=True)


async def main(reactor: IReactorCore, script: str, state: str | None = None) -> None:
    # A running router reports its problems, such as a refused RPC key, in the log.
    globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)], redirectStandardIO=False)

    handlers = txserf.Router()
    handlers.add_script(f"user:deploy={script}")
    handlers.include(router)

    def report_shutdown() -> None:
        print("finishing what has come", flush=True)

    async with (
        txserf.Serf(timeout=math.inf) as serf,  # the agent may start later
        serf.handling(
            handlers,
            state=state,
            handler_timeout=300,
            drain_timeout=math.inf,  # after SIGTERM, finish all deploys that have arrived
        ),
    ):
        reactor.addSystemEventTrigger("before", "shutdown", report_shutdown)
        print("waiting for events", flush=True)
        await Deferred()


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    react(main, sys.argv[1:])
