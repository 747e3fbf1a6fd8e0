"""
The recent events of the cluster, for the paths of ``--http``.

When the web page opens, it reads ``/members``, ``/history`` and ``/state``. Then it applies the records of ``/events``:

- ``/members``, ``/history`` and ``/state`` contain times in milliseconds since 1970. ``/events`` and ``/health`` contain ISO
  8601 dates, which other programs rely on.
- Every record has a higher id than the one before, even after a restart of txserf.
- A record with a known id replaces the earlier record. txserf sends its own queries again while answers arrive, until
  they are ``done``. Queries from other programs have no ``asked``.
- Only clients with the token receive ``answers``.
- ``members`` contains names in ``/history``. In ``/events``, it contains members without ``last``.
- ``last.before`` is null for a new member.
- Some changes cause no event, because txserf finds them only when it reads all members again. Read ``/members`` again when
  ``gaps`` or ``repairs`` in ``/state`` has grown and ``stale`` is false. With ``If-None-Match``, this costs little.
"""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from txserf.formatting.records import iso_date, record_fields
from txserf.rpc import codec
from txserf.rpc.model import Ack, Answer, Event, Gap, Member, MemberEvent, MemberStatus, QueryEvent

_KEPT = (
    300  # records of each type, so that many restarts do not displace the deploy that caused them
)
_STEP = 5000  # ms; there is one sample for each step with changes
_DAY = 24 * 3_600_000 // _STEP

_CHANGES = {
    MemberStatus.FAILED: "member-failed",
    MemberStatus.LEFT: "member-leave",
    MemberStatus.LEAVING: "member-leave",
}


def without_answers(record: dict[str, Any]) -> dict[str, Any]:
    """Return what a client without the token may see of a record."""
    return {field: value for field, value in record.items() if field != "answers"}


class History:
    """
    The last events and changes, and the number of members over time.

    :param now: returns the time in seconds since 1970.
    :ivar began: when all members were known, in milliseconds since 1970. Only later changes are recorded.
    :ivar last: the last change of every member that has changed, by name.
    :ivar by_status: the number of members by status.
    """

    def __init__(
        self, now: Callable[[], float], on_record: Callable[[dict[str, Any]], None]
    ) -> None:
        self.began: int | None = None
        self.last_changes: dict[str, dict[str, Any]] = {}
        self.by_status: Counter[str] = Counter()
        self._on_record = on_record
        self._now = now
        self._last_id = 0
        self._records: dict[str, deque[dict[str, Any]]] = defaultdict(lambda: deque(maxlen=_KEPT))
        self._samples: deque[tuple[int, int, int]] = deque(maxlen=_DAY)
        self._echoes: list[
            tuple[str, bytes]
        ] = []  # our own queries, which the agent also reports as events

    # -- records

    @property
    def records(self) -> list[dict[str, Any]]:
        """The last records of every type, the oldest first."""
        return sorted(itertools.chain(*self._records.values()), key=lambda record: record["id"])

    def _next_id(self) -> int:
        """Return the time in milliseconds, or more, so that ids also grow after a restart."""
        self._last_id = max(self._last_id + 1, int(self._now() * 1000))
        return self._last_id

    def record_event(self, item: Event | Gap) -> None:
        """Record an event or a gap."""
        if isinstance(item, QueryEvent) and (item.name, item.payload) in self._echoes:
            return
        now = self._now()
        record = {**record_fields(item, now), "id": self._next_id()}
        kept = {**record, "time": int(now * 1000)}
        if isinstance(item, MemberEvent):
            kept["members"] = [member["name"] for member in record["members"]]
        self._records[record["type"]].append(kept)
        self._on_record(record)

    @contextmanager
    def record_query(
        self, name: str, payload: bytes
    ) -> Iterator[Callable[[Ack | Answer | list[str]], None]]:
        """
        Record a query of txserf itself. Send it inside the ``with`` block.

        :returns: a function for you to call with every ack and answer, and finally with the names of missing nodes.
        """
        answers: dict[str, list[str]] = {}
        silent: dict[str, None] = {}  # nodes that have not answered yet
        received = reported = 0
        now = self._now()
        record: dict[str, Any] = {"type": "query", "id": self._next_id(), "name": name}
        record |= {"payload": codec.readable(payload), "time": int(now * 1000)}

        def tell(done: bool) -> None:
            answered = sum(map(len, answers.values()))
            record.update(
                asked=answered + len(silent), answers=answers, missing=list(silent), done=done
            )
            self._on_record({**record, "time": iso_date(now)})

        def take(item: Ack | Answer | list[str]) -> None:
            nonlocal received, reported
            if isinstance(item, Answer):
                silent.pop(item.node, None)
                answers.setdefault(codec.readable(item.payload), []).append(item.node)
            else:
                silent.update(dict.fromkeys([item.node] if isinstance(item, Ack) else item))
            received += 1
            if (
                received > 1.1 * reported
            ):  # because 2,000 answers with a record for each would need 80 MB
                reported = received
                tell(done=False)

        tell(done=False)
        self._records["query"].append(record)
        self._echoes.append((name, payload))
        try:
            yield take
        finally:
            self._echoes.remove((name, payload))
            tell(done=True)

    # -- members

    def start(self) -> None:
        """Record all later changes. Call this when all members are known."""
        self.began = int(self._now() * 1000)
        self._sample(self.began)

    def record_change(self, old: Member | None, new: Member | None) -> None:
        """Record a change of a member."""
        is_news = self.began is not None
        now = int(self._now() * 1000)
        self._close_step(now)
        if old is not None:
            self.by_status[str(old.status)] -= 1
            self.last_changes.pop(old.name, None)
        if new is not None:
            self.by_status[str(new.status)] += 1
            if is_news:
                before = None if old is None else str(old.status)
                kind = (
                    "member-update"
                    if before == new.status
                    else _CHANGES.get(new.status, "member-join")
                )
                self.last_changes[new.name] = {"type": kind, "time": now, "before": before}
        if is_news:
            self._sample(now)

    @property
    def samples(self) -> list[tuple[int, int, int]]:
        """Tuples of time, alive and failed: the worst of every five seconds with changes."""
        self._close_step(int(self._now() * 1000))
        return list(self._samples)

    def _sample(self, now: int) -> None:
        alive, failed = self.by_status["alive"], self.by_status["failed"]
        at, were_alive, were_failed = self._samples[-1] if self._samples else (-1, -1, 0)
        if at // _STEP < now // _STEP:
            if (alive, failed) != (were_alive, were_failed):
                self._samples.append((now, alive, failed))
        elif (failed, -alive) > (were_failed, -were_alive):
            self._samples[-1] = (now, alive, failed)

    def _close_step(self, now: int) -> None:
        """Add the values after the last sample, which has the worst values of its step."""
        if self._samples:
            after = (self._samples[-1][0] // _STEP + 1) * _STEP
            if after <= now:
                self._sample(after)
