"""The end of a Twisted or asyncio program."""

from __future__ import annotations

import asyncio

from twisted.internet.interfaces import IReactorTime

from txserf._support.reactors import ShutdownTrigger, is_asyncio_program


class ExitTrigger(ShutdownTrigger):
    """A trigger that also fires when ``asyncio.run()`` ends, which cancels all remaining tasks."""

    _removed: asyncio.Event | None = None

    def add_to(self, clock: IReactorTime) -> None:
        """Add the trigger, unless that was already done."""
        super().add_to(clock)
        if self._removed is None and is_asyncio_program():
            self._removed = asyncio.Event()
            task = asyncio.create_task(self._removed.wait(), name="txserf")
            task.add_done_callback(self._task_ended)

    def remove(self) -> None:
        """Remove the trigger if it was added."""
        super().remove()
        if self._removed is not None:
            self._removed.set()
            self._removed = None

    def _task_ended(self, task: asyncio.Task[object]) -> None:
        if task.cancelled():
            self._function()
