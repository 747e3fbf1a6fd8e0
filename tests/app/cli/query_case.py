"""What the tests of ``txserf query`` share."""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from tests.app.cli.cli_case import CliCase, StartedCommand
from txserf._core.rpc.model import Member, QueryEvent
from txserf.embedded._rpc import RPCSession


def keep_listing(test: CliCase, name: str, **outdated: Any) -> None:
    """Let the agents list a member with outdated fields, as if gossip had missed them."""
    all_members = RPCSession._members_in_random_order

    def outdated_members(session: RPCSession) -> list[Member]:
        members = all_members(session)
        return [replace(each, **outdated) if each.name == name else each for each in members]

    test.patch(RPCSession, "_members_in_random_order", outdated_members)


class RolloutCase(CliCase):
    def deploy(self, *words: str, batch: int = 1) -> StartedCommand:
        """Start a deploy on three web servers. The answer of web1 waits for ``self.answer``."""
        self.asked: list[str] = []
        self.answer: Deferred[str] = Deferred()

        def handle(name: str, query: QueryEvent) -> Deferred[str] | str:
            self.asked.append(name)
            return self.answer if name == "web1" else "ok"

        for name in ("web1", "web2", "web3"):
            agent = self.cluster.add(name, {"role": "web", "zone": "a"})
            agent.handle_query("deploy", partial(handle, name))
        self.advance(3)
        options = [f"--batch={batch}", "--timeout=20", "--output=json"]
        command = self.start("query", "deploy", "role=web", *words, *options)
        self.advance(1)
        return command
