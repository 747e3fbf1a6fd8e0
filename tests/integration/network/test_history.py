"""The checks of the random run notice every broken promise. These tests need no lab."""

from msgspec.structs import replace

from tests.integration.network.history import History, Sample, find_violations
from tests.integration.network.lab import HandlerCall, Member

MEMBERS = {"n1": Member("alive", "1"), "n2": Member("alive", "1")}
FILE = {"n1": "1", "n2": "1"}
JOIN = HandlerCall(0, "member-join", "n2")
DEPLOY = HandlerCall(20, "user", "v1")
SAMPLES = [Sample(second, MEMBERS, 0, MEMBERS, FILE) for second in range(31)]
CORRECT = History(SAMPLES, [JOIN, DEPLOY], [JOIN, DEPLOY], agent_downtimes=[], isolations=[])


def check(**changes: object) -> list[str]:
    return list(find_violations(replace(CORRECT, **changes)))


def samples_from(second: int, **changes: object) -> list[Sample]:
    return SAMPLES[:second] + [replace(sample, **changes) for sample in SAMPLES[second:]]


def test_no_event_may_be_handled_twice() -> None:
    assert check(txserf_calls=[JOIN, DEPLOY, DEPLOY]) == ["handled twice: ['v1']"]


def test_an_event_may_be_missing_only_around_a_restart() -> None:
    assert check(txserf_calls=[JOIN]) == ["handled by the agent, but not by txserf: ['v1']"]
    assert check(txserf_calls=[JOIN], agent_downtimes=[(5, 15)]) == []


def test_a_view_may_be_wrong_for_three_seconds() -> None:
    view = MEMBERS | {"n2": Member("alive", "0")}
    assert check(samples=samples_from(27, view=view)) == []
    assert check(samples=samples_from(26, view=view)) == ["view wrong about n2 for 4.0 s from 26"]


def test_a_file_may_be_wrong_for_ten_seconds() -> None:
    file = FILE | {"n2": "0"}
    assert check(samples=samples_from(20, file=file)) == []
    assert check(samples=samples_from(19, file=file)) == ["file wrong about n2 for 11.0 s from 19"]


def test_a_member_handler_must_keep_up_with_the_agents_handler() -> None:
    assert check(txserf_calls=[DEPLOY]) == ["member handler wrong about n2 for 30.0 s from 0"]


def test_a_file_must_not_shrink_during_an_isolation() -> None:
    broken = check(samples=samples_from(25, file={"n1": "1"}), isolations=[(5, 30)])
    assert broken == ["file changed during the isolation that began at 5"]
