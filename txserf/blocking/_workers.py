"""Threads for the program's callbacks and handlers, in which they may block."""

from __future__ import annotations

import inspect
import queue
import threading
from collections.abc import Callable
from typing import Any, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from txserf._support.callbacks import check_callables
from txserf.blocking._thread import reactor_thread
from txserf.errors import InvalidRequest

# The jobs of a thread. None ends it.
_JobQueue: TypeAlias = "queue.SimpleQueue[Callable[[], None] | None]"

_THREAD_NAME = "txserf-worker"


def check_plain_functions(*functions: object) -> None:
    """Raise `InvalidRequest` for a coroutine function, or for an object that is not callable."""
    check_callables(functions)
    for function in functions:
        if inspect.iscoroutinefunction(function):
            raise InvalidRequest(
                f"txserf.blocking cannot await {function!r}; use 'def', not 'async def'"
            )


class WorkerPool:
    """
    Runs functions in daemon threads. Use it only on the reactor.

    Consecutive functions run in the same thread, and so keep their database connections.
    The caller limits how many run at the same time.

    :param owner: an object to keep alive, because its garbage collection would end the calls.
    """

    def __init__(self, owner: object = None) -> None:
        self.owner = owner
        self._idle: list[_JobQueue] = []
        self._closed = False

    def submit(self, function: Callable[..., object], *args: object) -> Deferred[Any]:
        """Return a Deferred of the function's result. Cancelling it does not stop the function."""
        thread = reactor_thread()
        worker = self._acquire()
        done: Deferred[Any] = Deferred()

        def job() -> None:
            try:
                result = function(*args)
                if inspect.isawaitable(result):
                    raise InvalidRequest(f"txserf.blocking cannot await the result of {function!r}")
            except BaseException:
                result = Failure()
            thread.submit(finish, result)

        def finish(result: object) -> None:
            self._idle.append(worker)
            done.callback(result)
            if self._closed:
                self.close()

        worker.put(job)
        return done

    def close(self) -> None:
        """End every thread as soon as it has nothing to do."""
        self._closed = True
        while self._idle:
            self._idle.pop().put(None)

    def _acquire(self) -> _JobQueue:
        if self._idle:
            return self._idle.pop()
        worker: _JobQueue = queue.SimpleQueue()
        threading.Thread(target=_worker_loop, args=[worker], name=_THREAD_NAME, daemon=True).start()
        return worker


def _worker_loop(jobs: _JobQueue) -> None:
    while True:
        job = jobs.get()
        if job is None:
            return
        job()
