"""
What a node has seen during a random run, and the promises that are checked against it.

The node's own agent is the reference. It runs the same handler as txserf, and its member list is
sampled together with txserf's view and the file of txserf's template. The run fails in four cases:

- txserf has handled a user event twice.
- txserf has missed a user event: the agent's own handler has received it, but txserf's has not.
- txserf has lagged for too long. A *lag* is the time for which txserf is wrong about a member whose
  entry in the agent's list does not change. The limit is `MAX_VIEW_LAG` for the view, and `MAX_LAG`
  for the file and for the member handler.
- The file has changed while the node was isolated. It has to stay until `FILE_HOLD` seconds after
  the agent has failed its last peer.

txserf cannot or should not follow its agent at all times, so these cases are exempt:

- Neither missed events nor lags count while the agent is down. This period begins a second before
  the agent is stopped, and ends `RECONNECT_TIME` seconds after its restart.
- For another `GRACE` seconds, there is no lag for a member that the restarted agent does not list
  yet, because txserf keeps such members on purpose.
- The file has no lag while txserf may be keeping it on purpose. That is the case if the agent lists
  failed members, and has looked isolated within the last `FILE_HOLD` seconds. An agent looks
  isolated if it lists no live peer, or if its health score is at least `UNHEALTHY`. That score
  grows while the agent's probes get no answer.
- The member handler has no lag for a member about which the agent's own handler is also wrong.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping

import msgspec

from tests.integration.network.lab import HandlerCall, Member, alive_versions

# Seconds that a view may lag behind the agent's member list.
MAX_VIEW_LAG = 3
# The same for the file and the member handlers.
MAX_LAG = 10
# Seconds that txserf may need to connect to an agent that is back.
RECONNECT_TIME = 10
# Seconds that a file stays after an isolated agent has failed its last peer.
FILE_HOLD = 60
# Seconds after a reconnect in which txserf keeps the members that its agent does not list.
GRACE = 60
# From this health score on, txserf may doubt the failures that an agent reports.
UNHEALTHY = 5


class Sample(msgspec.Struct, frozen=True):
    """The member list of an agent, and what txserf showed at the same time."""

    time: float
    members: dict[str, Member]
    health_score: int
    view: dict[str, Member]
    file: dict[str, str]

    @property
    def may_be_isolated(self) -> bool:
        return self.health_score >= UNHEALTHY or len(alive_versions(self.members)) == 1


class History(msgspec.Struct, frozen=True):
    """The record of one node. Periods are pairs of start and end."""

    samples: list[Sample]
    agent_calls: list[HandlerCall]
    txserf_calls: list[HandlerCall]
    agent_downtimes: list[tuple[float, float]]
    isolations: list[tuple[float, float]]

    def must_be_connected(self, time: float) -> bool:
        # An agent that is killed may have run its handler, but not yet sent the event.
        for start, end in self.agent_downtimes:
            if start - 1 <= time <= end + RECONNECT_TIME:
                return False
        return True

    def in_grace_period(self, time: float) -> bool:
        return any(end <= time <= end + RECONNECT_TIME + GRACE for _, end in self.agent_downtimes)


class Lag(msgspec.Struct, frozen=True, order=True):
    """For how long txserf was wrong about a member that did not change in the agent's list."""

    seconds: float = 0
    member: str = ""
    since: float = 0


def payloads(calls: list[HandlerCall]) -> list[str]:
    return [call.subject for call in calls if call.event == "user"]


def repeated_events(calls: list[HandlerCall]) -> list[str]:
    return [payload for payload, count in Counter(payloads(calls)).items() if count > 1]


def lost_events(history: History) -> list[str]:
    recorded = [call for call in history.agent_calls if call.time <= history.samples[-1].time]
    expected = [call for call in recorded if history.must_be_connected(call.time)]
    return sorted(set(payloads(expected)) - set(payloads(history.txserf_calls)))


def differences(first: Mapping[str, object], second: Mapping[str, object]) -> set[str]:
    return {name for name in {*first, *second} if first.get(name) != second.get(name)}


def wrong_in_view(history: History, sample: Sample) -> set[str]:
    return differences(sample.view, sample.members)


def wrong_in_file(history: History, sample: Sample) -> set[str]:
    recent = [other for other in history.samples if 0 <= sample.time - other.time <= FILE_HOLD]
    has_failures = any(member.status == "failed" for member in sample.members.values())
    may_be_held = has_failures and any(other.may_be_isolated for other in recent)
    if may_be_held:
        return set()
    return differences(sample.file, alive_versions(sample.members))


def wrong_in_handler(history: History, sample: Sample) -> set[str]:
    """Return the members that the agent's own handler is right about, and txserf's is not."""
    alive = set(alive_versions(sample.members))
    wrong_in_txserf = alive ^ joined_members(history.txserf_calls, sample.time)
    wrong_in_agent = alive ^ joined_members(history.agent_calls, sample.time)
    return wrong_in_txserf - wrong_in_agent


def joined_members(calls: list[HandlerCall], time: float) -> set[str]:
    last_events = {call.subject: call.event for call in calls if call.time <= time}
    return {name for name, event in last_events.items() if event == "member-join"}


def longest_lag(history: History, wrong_members: Callable[[History, Sample], set[str]]) -> Lag:
    longest = Lag()
    wrong_since: dict[tuple[str, Member | None], float] = {}
    for sample in history.samples:
        if not history.must_be_connected(sample.time):
            wrong_since = {}
            continue
        names = wrong_members(history, sample)
        if history.in_grace_period(sample.time):
            names &= set(sample.members)
        wrong = [(name, sample.members.get(name)) for name in names]
        wrong_since = {entry: wrong_since.get(entry, sample.time) for entry in wrong}
        for (name, _), since in wrong_since.items():
            longest = max(longest, Lag(sample.time - since, name, since))
    return longest


def lags(history: History) -> dict[str, Lag]:
    return {
        "view": longest_lag(history, wrong_in_view),
        "file": longest_lag(history, wrong_in_file),
        "member handler": longest_lag(history, wrong_in_handler),
    }


def file_changed_early(history: History, start: float, end: float) -> bool:
    """Return whether the file changed during an isolation while it had to stay."""
    samples = [sample for sample in history.samples if start <= sample.time <= end]
    with_peers = [sample for sample in samples if len(alive_versions(sample.members)) > 1]
    held_until = with_peers[-1].time + FILE_HOLD
    return any(sample.file != samples[0].file for sample in samples if sample.time < held_until)


def find_violations(history: History) -> Iterator[str]:
    """Check the history of a service that uses only the agent of its own node."""
    repeated = repeated_events(history.txserf_calls)
    if repeated:
        yield f"handled twice: {repeated}"
    lost = lost_events(history)
    if lost:
        yield f"handled by the agent, but not by txserf: {lost}"
    for part, lag in lags(history).items():
        limit = MAX_VIEW_LAG if part == "view" else MAX_LAG
        if lag.seconds > limit:
            yield f"{part} wrong about {lag.member} for {lag.seconds:.1f} s from {lag.since:.0f}"
    for start, end in history.isolations:
        if file_changed_early(history, start, end):
            yield f"file changed during the isolation that began at {start:.0f}"
