"""What the tests of ``txserf query`` share."""

from functools import partial

from twisted.internet.defer import Deferred

from tests.app.cli.cli_case import CliCase, StartedCommand
from txserf._core.rpc.model import QueryEvent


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

    def assert_groups(self, command: StartedCommand, **expected: list[str]) -> None:
        """Compare the groups of the summary that are not empty."""
        outcomes = ("succeeded", "failed", "unknown", "not_asked", "skipped")
        groups = {outcome: command.json[outcome] for outcome in outcomes if command.json[outcome]}
        self.assertEqual(groups, expected)
