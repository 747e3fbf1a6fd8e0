"""With a state file, a router reports the members that have left while it was not running."""

from pathlib import Path
from typing import Any

from tests.helpers.folders import new_folder
from tests.helpers.router_case import RouterCase
from txserf import MemberEvent
from txserf._cluster.handlers.handler import ScriptHandler


def summary(event: MemberEvent) -> str:
    return " ".join([event.kind, *(member.name for member in event.members)])


class MissedLeaveTests(RouterCase):
    def setUp(self) -> None:
        super().setUp()
        self.state = new_folder(self) / "state"
        self.cluster.add("n3", {"role": "web"})
        self.cluster.add("n4")
        self.advance(1)

    def record(self, *kinds: str, **options: Any) -> list[str]:
        calls: list[str] = []
        self.router.member_event(*kinds, **options)(lambda event: calls.append(summary(event)))
        return calls

    def run_router(self, state: Path | None) -> None:
        service = self.bind(state=state)
        self.advance(3)
        self.successResultOf(service.stopService())

    def leave(self, *names: str) -> None:
        for name in names:
            self.cluster.leave(name)
        self.advance(5)

    def test_they_arrive_as_one_leave_before_the_joins_and_only_at_one_start(self) -> None:
        self.run_router(self.state)
        self.leave("n3", "n4")
        calls = self.record(existing=True)
        self.run_router(self.state)
        self.run_router(self.state)
        self.assertEqual(calls, ["leave n3 n4", "join n1 n2", "join n1 n2"])

    def test_only_scripts_and_handlers_with_existing_receive_them(self) -> None:
        self.run_router(self.state)
        self.leave("n3", "n4")
        self.patch(ScriptHandler, "handle", lambda _, event, context: self.received.append(event))
        self.router.add_script("member-leave=./remove.sh")
        plain, web = self.record(), self.record("leave", tags={"role": "web"}, existing=True)
        self.run_router(self.state)
        self.assertEqual(list(map(summary, self.received)), ["leave n3 n4"])
        self.assertEqual((plain, web), ([], ["leave n3"]))

    def test_a_failure_a_handled_leave_and_an_unknown_member_are_not_reported(self) -> None:
        calls = self.record("leave", "failed", existing=True)
        service = self.bind(state=self.state)
        self.leave("n3")
        self.successResultOf(service.stopService())

        self.cluster.fail("n4")
        self.cluster.add("n5")
        self.advance(1)
        self.leave("n5")
        self.run_router(self.state)
        self.assertEqual(calls, ["leave n3"])

    def test_without_a_state_file_nothing_is_reported(self) -> None:
        calls = self.record("leave", existing=True)
        service = self.bind()
        self.successResultOf(service.stopService())
        self.leave("n3")
        service.startService()
        self.advance(3)
        self.assertEqual(calls, [])
