"""The base class for tests with more members than an embedded cluster can simulate."""

from collections import Counter

from tests.helpers.fakes import MEMBER
from tests.helpers.serf_case import SerfCase


class LargeAgentCase(SerfCase):
    """
    A test whose fake agent answers ``members`` and ``stats`` from `statuses`.

    :ivar statuses: the status of every member, by name. The agent's own node is n0.
    :ivar added_per_answer: the agent learns this many members after every answer.
    """

    def setUp(self) -> None:
        super().setUp()
        self.statuses = {"n0": "alive"}
        self.added_per_answer = 0

    def grow_to(self, size: int) -> None:
        for number in range(len(self.statuses), size):
            self.statuses[f"n{number}"] = "alive"

    def requests_within(self, seconds: float) -> Counter[str]:
        """Advance the clock, answer every request, and count them by command."""
        commands: Counter[str] = Counter()
        for step in [0.0] + [0.25] * round(4 * seconds):
            self.clock.advance(step)
            while requests := self.agent.read_requests():
                for request in requests:
                    commands[request.command] += 1
                    self.agent.reply(request.seq, self._answer(request.command))
                    self.grow_to(len(self.statuses) + self.added_per_answer)
                self.clock.advance(0)
        return commands

    def _answer(self, command: str) -> object:
        if command == "stop":  # a heartbeat
            return None
        if command == "stats":
            by_status = Counter(self.statuses.values())
            counts = {name: str(by_status[name]) for name in ("failed", "left")}
            return {"agent": {"name": "n0"}, "serf": {"members": str(len(self.statuses)), **counts}}

        names = self.statuses if command == "members" else ["n0"]
        members = [{**MEMBER, "Name": name, "Status": self.statuses[name]} for name in names]
        return {"Members": members}
