"""
Print the members that fail and those that come back, until you stop the program.

    SERF_RPC_ADDR=10.0.0.1,10.0.0.2 python health_watcher.py

If the agent dies, it connects to the next one and compares the members. A member that this agent
does not list becomes "unknown": it has failed, or the agent has restarted and not rejoined yet.
"""

import math
from collections.abc import Iterable

from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react

import txserf


class StatusPrinter:
    """Prints every change of a member's status."""

    def __init__(self) -> None:
        self.status: dict[str, str] = {}

    def update(self, members: Iterable[txserf.Member]) -> None:
        for member in members:
            old = self.status.get(member.name, "unknown")
            if old != member.status:
                self.status[member.name] = member.status
                print(f"{member.name!r} ({member.address}): {old} -> {member.status}", flush=True)

    def replace(self, members: list[txserf.Member]) -> None:
        """Take over a complete list. A restarted agent does not list members that failed before."""
        for name in sorted(self.status.keys() - {member.name for member in members}):
            print(f"{name!r}: {self.status.pop(name)} -> unknown", flush=True)
        self.update(members)


async def main(reactor: IReactorCore) -> None:
    printer = StatusPrinter()
    print("waiting for an agent", flush=True)
    async with txserf.Serf(timeout=math.inf) as serf:  # the agent may start later
        # Subscribe before asking for the members, so that no change is missed in between.
        events = serf.stream("member-join,member-leave,member-failed,member-update", gaps=True)
        await events.when_active()
        printer.update(await serf.members())

        async for event in events:
            if isinstance(event, txserf.Gap):
                print(f"{event.resumed_at - event.lost_at:.1f} s without an agent", flush=True)
                printer.replace(await serf.members())
            elif isinstance(event, txserf.MemberEvent):
                printer.update(event.members)


if __name__ == "__main__":
    react(main)
