"""The coordinates of members, for `ClusterView.nearest`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from twisted.internet.defer import Deferred, DeferredLock, FirstError, gatherResults

from txserf.errors import RpcError
from txserf.rpc import commands
from txserf.rpc.model import Coordinate, Member
from txserf.serf.serf import Serf

# Seconds for which a coordinate is cached. Coordinates change with every probe, but only a little.
_TTL = 30.0

# Seconds for which a missing coordinate is cached. A new member has one after its first probe, about a second later.
_NEGATIVE_TTL = 2.0

# How many coordinates are requested at the same time. Other calls on the connection wait for them, for a few
# milliseconds.
_BATCH_SIZE = 256


class CoordinateCache:
    """
    The coordinates of members, requested when they are needed, and then cached.

    :param serf: requests them.
    """

    def __init__(self, serf: Serf) -> None:
        self._serf = serf
        self._cache: dict[
            str, tuple[float, Coordinate | None]
        ] = {}  # by name, with the time of the request
        self._lock = DeferredLock()

    async def nearest(
        self, node: str | None, members: Sequence[Member], within: float | None
    ) -> list[tuple[Member, float]]:
        """
        Return members with their distance from a node in seconds, nearest first.

        :param node: the name of the node. None: the agent's own.
        :param within: the greatest distance, in seconds. None: no limit.
        """
        origin = (await self._serf.stats())["agent"]["name"] if node is None else node
        known = await self.fetch([origin, *(member.name for member in members)])
        start = known[origin]
        if start is None:
            message = f"the agent has no coordinate of {origin!r}"
            raise RpcError(command=commands.GET_COORDINATE.name, message=message)
        found: list[tuple[Member, float]] = []
        for member in members:
            place = known[member.name]
            # Agents that are configured differently have coordinates of another length, which cannot be compared.
            if place is not None and len(place.vec) == len(start.vec):
                seconds = start.distance_to(place)
                if within is None or seconds <= within:
                    found.append((member, seconds))
        return sorted(found, key=lambda pair: (pair[1], pair[0].name))

    async def fetch(self, names: Iterable[str]) -> dict[str, Coordinate | None]:
        """Return the coordinates by name, or None for a member without one."""
        wanted = dict.fromkeys(names)
        await self._lock.acquire()  # so that callers at the same time use each other's answers
        try:
            now = self._serf.clock.seconds()
            self._cache = {
                name: (asked_at, place)
                for name, (asked_at, place) in self._cache.items()
                if now - asked_at < (_NEGATIVE_TTL if place is None else _TTL)
            }
            missing = [name for name in wanted if name and name not in self._cache]
            for first in range(0, len(missing), _BATCH_SIZE):
                await self._ask(missing[first : first + _BATCH_SIZE])
            return {name: self._cache[name][1] if name else None for name in wanted}
        finally:
            self._lock.release()

    async def _ask(self, names: Sequence[str]) -> None:
        now = self._serf.clock.seconds()
        asked: list[Deferred[Coordinate | None]] = [self._serf.coordinate(name) for name in names]
        try:
            found = await gatherResults(asked, consumeErrors=True)
        except FirstError as first:
            error = first.subFailure.value
            assert error is not None
            raise error from None
        self._cache.update((name, (now, place)) for name, place in zip(names, found, strict=True))
