"""Access from any thread to objects that live on the private reactor."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast, overload

from twisted.internet.defer import Deferred

from txserf.blocking.thread import Inbox, ReactorThread, reactor_thread
from txserf.system.reactors import IReactor

P = ParamSpec("P")
T = TypeVar("T")
Target = TypeVar("Target")


class Proxy(Generic[Target]):
    """
    Passes calls to a Twisted object. Every process creates its own object at its first call.

    :param create: receives the reactor, and returns the object.
    :param finalize: receives the object when this proxy is garbage collected.
    :param thread: if given, only the process of this thread can use the proxy.
    """

    def __init__(
        self,
        create: Callable[[IReactor], Target],
        finalize: Callable[[Target], object] | None = None,
        thread: ReactorThread | None = None,
    ) -> None:
        self._create = create
        self._finalize = finalize
        self._thread = thread
        self._targets: dict[ReactorThread, Target] = {}

    def __del__(self) -> None:
        if self._finalize is not None:
            for thread, target in self._targets.items():
                thread.submit(self._finalize, target)

    @property
    def is_inherited(self) -> bool:
        """Whether only a parent process can use this proxy."""
        return self._thread is not None and self._thread.is_inherited

    def target(self) -> Target:
        """Return the Twisted object. Call this only on the reactor."""
        thread = reactor_thread()
        if thread not in self._targets:
            self._targets[thread] = self._create(cast(IReactor, thread.reactor))
        return self._targets[thread]

    @overload
    def call(self, function: Callable[[Target], Deferred[T]], inbox: Inbox | None = None) -> T: ...
    @overload
    def call(self, function: Callable[[Target], T], inbox: Inbox | None = None) -> T: ...
    def call(self, function: Callable[[Target], object], inbox: Inbox | None = None) -> Any:
        """Call a function with the Twisted object; see `ReactorThread.call`."""
        thread = self._thread or reactor_thread()
        return thread.call(lambda: function(self.target()), inbox)


def proxy_of(target: Target, finalize: Callable[[Target], object] | None = None) -> Proxy[Target]:
    """Return a proxy of an existing object, such as a stream. A forked child cannot use it."""
    proxy = Proxy(lambda _: target, finalize, reactor_thread())
    proxy.target()  # so that it is finalized even if nobody calls it
    return proxy


def forward(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Return a method that calls a method of the Twisted object behind ``self.proxy``."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        # Look the method up by name, because a subclass may override it.
        return self.proxy.call(lambda target: getattr(target, method.__name__)(*args, **kwargs))

    return call


def forward_and_wait(
    method: Callable[Concatenate[Any, P], Deferred[T]],
) -> Callable[Concatenate[Any, P], T]:
    """Like `forward`, for a method that returns a Deferred."""
    return forward(method)  # type: ignore[arg-type]  # `Proxy.call` waits for the result


class ForwardedAttribute(Generic[T]):
    """An attribute of the Twisted object behind ``self.proxy``."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: Any, owner: type | None = None) -> T:
        value: Any = self
        if instance is not None:
            value = instance.proxy.call(lambda target: getattr(target, self._name))
        return value  # type: ignore[no-any-return]  # as the class declares it

    def __set__(self, instance: Any, value: T) -> None:
        instance.proxy.call(lambda target: setattr(target, self._name, value))
