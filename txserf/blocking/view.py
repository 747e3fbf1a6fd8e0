"""`txserf.ClusterView` with blocking calls."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from txserf.adapters.callbacks import CallbackGroup, Starter, in_callback
from txserf.blocking.proxy import ForwardedAttribute, Proxy, forward_and_wait, read_now
from txserf.blocking.serf import Serf
from txserf.blocking.streams import Feed, add_listener, close_after
from txserf.blocking.thread import reactor_thread
from txserf.cluster import view
from txserf.cluster.changes import Change
from txserf.cluster.matching import TagMatch
from txserf.cluster.ring import Ring
from txserf.cluster.tracker import DEFAULT_GRACE
from txserf.connection.hosts import Host
from txserf.errors import InvalidRequest, SerfError
from txserf.rpc.model import Member
from txserf.serf.serf import Serf as TwistedSerf

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")

# How many results of `select` are cached.
_CACHE_SIZE = 128


class _Selection(NamedTuple):
    """The result of ``select()`` at a revision of a view."""

    source: view.ClusterView
    revision: int
    members: list[Member]

    @property
    def is_current(self) -> bool:
        return self.source.revision == self.revision and not self.source.stale


class _LazyMembers(Mapping[str, Member]):
    """The members of an unused view. Only reading them starts it, so that it can be inspected."""

    def __init__(self, read: Callable[[], Mapping[str, Member]]) -> None:
        self._read = cache(read)

    def __repr__(self) -> str:
        return repr(self._read())

    def __getitem__(self, name: str) -> Member:
        return self._read()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._read())

    def __len__(self) -> int:
        return len(self._read())


class ClusterView:
    """
    The members of a cluster, kept up to date in the background.

    ::

        view = txserf.blocking.ClusterView(txserf.blocking.Serf())
        print(view.select(role="web"))

    It has the arguments, methods and errors of `txserf.ClusterView`, and starts at its first use in
    every process. `members`, `select` and `ring` wait until the members are known, like
    `when_ready`. After that, they read from memory.

    Predicates run in txserf's thread. They must be quick, and cannot call txserf.
    """

    def __init__(
        self,
        serf: Serf,
        *,
        status: str | None = None,
        tags: Mapping[str, TagMatch] | None = None,
        resync: float | Literal["auto"] = "auto",
        grace: float = DEFAULT_GRACE,
    ) -> None:
        if not isinstance(serf, Serf):
            raise InvalidRequest("ClusterView: serf must be a txserf.blocking.Serf")
        tags = read_now(tags)
        create = partial(view.ClusterView, status=status, tags=tags, resync=resync, grace=grace)
        create(TwistedSerf(Host()))  # this checks all arguments
        self.serf = serf
        self._cache: dict[object, _Selection] = {}
        self._callbacks = Proxy(lambda _: CallbackGroup(serf._callbacks.target()))
        self.proxy = Proxy(lambda _: create(serf.proxy.target()), view.ClusterView.stopService)

    def __repr__(self) -> str:
        return f"<blocking.ClusterView of {self.serf!r}>"

    def __enter__(self) -> Self:
        self.proxy.call(view.ClusterView.startService)  # also after `close`
        try:
            return self.when_ready()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Let running callbacks finish, and stop in this process. The `Serf` stays open."""
        if self.proxy.close_if_unused():
            return
        wait = not in_callback.get()
        self.proxy.call(lambda target: close_after(self._callbacks.target(), target.close, wait))

    def when_ready(self, timeout: float | None = None) -> Self:
        """Wait until the members are known; see `txserf.ClusterView.when_ready`."""
        self.proxy.call(lambda target: target.when_ready(timeout))
        return self

    @property
    def members(self) -> Mapping[str, Member]:
        """A copy of the current members by name, sorted by name."""
        if self.proxy.is_used:
            return self._copy_members()
        return _LazyMembers(self._copy_members)

    def _copy_members(self) -> Mapping[str, Member]:
        return self._read_when_ready(lambda target: dict(target.members))

    def select(
        self,
        *,
        status: str | None = "alive",
        tags: Mapping[str, TagMatch] = {},
        **more_tags: TagMatch,
    ) -> list[Member]:
        """Return the members with this status and these tags; see `txserf.ClusterView.select`."""
        if type(tags) is not dict:  # the cached case is so fast that even this call would count
            tags = read_now(tags)

        def select(target: view.ClusterView) -> _Selection:
            members = target.select(status=status, tags=tags, **more_tags)
            return _Selection(target, target.revision, members)

        if not _is_cacheable(status, tags, more_tags):
            return self._read_when_ready(select).members

        # The cache saves two thread switches, and makes a call 30 times as fast at 20 members.
        key = (reactor_thread(), status, *tags.items(), *more_tags.items())
        selection = self._cache.get(key)
        if selection is None or not selection.is_current:
            if len(self._cache) >= _CACHE_SIZE:
                self._cache.clear()
            selection = self._read_when_ready(select)
            self._cache[key] = selection
        return list(selection.members)

    def ring(
        self,
        *,
        status: str | None = "alive",
        tags: Mapping[str, TagMatch] = {},
        **more_tags: TagMatch,
    ) -> Ring[Member]:
        """Return a `Ring` of the members that match; see `txserf.ClusterView.ring`."""
        tags = read_now(tags)
        return self._read_when_ready(
            lambda target: target.ring(status=status, tags=tags, **more_tags)
        )

    def _read_when_ready(self, function: Callable[[view.ClusterView], T]) -> T:
        def read(target: view.ClusterView) -> Any:
            if target.stale:
                return target.when_ready().addCallback(function)
            return function(target)

        result: T = self.proxy.call(read)
        return result

    stale = ForwardedAttribute[bool](unused=True)
    isolated = ForwardedAttribute[bool](unused=False)

    # These take tags as keyword arguments, and mypy objects that one might be called "self".
    nearest = forward_and_wait(view.ClusterView.nearest)  # type: ignore[arg-type]
    wait_for = forward_and_wait(view.ClusterView.wait_for)  # type: ignore[arg-type]

    def changes(self, *, buffer: int | None = None, timeout: float | None = None) -> Feed[Change]:
        """
        Iterate over the changes from now on; see `txserf.ClusterView.changes`.

        :param timeout: seconds to wait for each change; see `Feed`.
        """

        def start(target: view.ClusterView) -> Feed[Change]:
            return Feed(self, self._callbacks.target(), target.changes(buffer=buffer), timeout)

        return self.proxy.call(start)

    def on_change(
        self, function: Callable[[Member | None, Member | None], object]
    ) -> Callable[[], None]:
        """
        Call a function for every change, in a worker thread; see `txserf.ClusterView.on_change`.

        :returns: a function that ends the calls.
        """

        def subscribe(callback: Starter) -> Callable[[], None]:
            return _ensure_started(self.proxy.target()).on_change(callback)

        return add_listener(self, self._callbacks, subscribe, function)


def _is_cacheable(status: object, tags: object, more_tags: Mapping[str, object]) -> bool:
    """Return whether a selection can be cached. A predicate may give another answer next time."""
    if not isinstance(tags, dict):
        return False
    for criterion in (status, *tags.values(), *more_tags.values()):
        if criterion is not None and not isinstance(criterion, str):
            return False
    return True


def _ensure_started(target: view.ClusterView) -> view.ClusterView:
    """Start a view without waiting for it. Unlike ``startService()``, this reopens nothing."""
    ready = target.when_ready(math.inf)
    ready.addErrback(Failure.trap, CancelledError, SerfError)
    ready.cancel()
    return target
