"""The handlers of an event."""

from twisted.trial.unittest import SynchronousTestCase

from txserf import MemberEvent, Router, UserEvent
from txserf._cluster.handlers.router import routes_of
from txserf._core.rpc.model import Event


def one(event: Event) -> None: ...
def two(event: Event) -> None: ...


class MatchingTests(SynchronousTestCase):
    def matched(self, router: Router, event: Event) -> list[object]:
        return [handler.label.rpartition(".")[2] for handler in routes_of(router).handlers(event)]

    def test_wildcards_match_any_character(self) -> None:
        router = Router()

        @router.user_event("web-*", "a?c", "[xy]")
        def some(event: UserEvent) -> None: ...

        for name in ("web-", "web-1\n2", "web-'$(x)\0", "abc", "y"):
            self.assertEqual(self.matched(router, UserEvent(name)), ["some"], name)
        for name in ("Web-1", "ac", "z", "xy"):
            self.assertEqual(self.matched(router, UserEvent(name)), [], name)

    def test_a_wildcard_matches_only_its_own_type_of_event(self) -> None:
        router = Router()
        router.query("web-*")(one)
        self.assertEqual(self.matched(router, UserEvent("web-1")), [])

    def test_handlers_run_in_registration_order(self) -> None:
        router = Router()
        included = Router()
        router.user_event("b")(one)
        router.any(two)
        router.add_script("user:b=three")
        included.user_event()(one)
        router.include(included)
        self.assertEqual(self.matched(router, UserEvent("b")), ["one", "two", "three", "one"])
        self.assertEqual(self.matched(router, MemberEvent("reap", ())), ["two"])

    def test_a_function_runs_once_if_several_names_match(self) -> None:
        router = Router()
        router.user_event("web-*", "web-1", "web-1")(one)
        router.user_event("web-1")(two)
        router.user_event("*")(one)  # added once more
        router.add_script("user:web-1,user=three")  # as Serf's agent runs it
        self.assertEqual(
            self.matched(router, UserEvent("web-1")), ["one", "two", "one", "three", "three"]
        )
