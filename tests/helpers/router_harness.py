"""Routers on real agents, with handlers that a test can wait for."""

from collections.abc import Callable
from typing import Any

from tests.helpers.agents import Agent
from tests.helpers.in_reactor import Waitable
from txserf import Router, Serf
from txserf.handlers import Observer, Outcome, RouterService


class EventRecorder(Waitable):
    """A handler that keeps its events."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []

    def __call__(self, event: Any) -> None:
        self.events.append(event)
        self.changed()

    async def wait_for(self, number: int) -> list[Any]:
        await self.until(lambda: len(self.events) >= number)
        return self.events


class OutcomeRecorder(Waitable, Observer):
    """An observer that keeps the outcomes of handlers."""

    def __init__(self) -> None:
        super().__init__()
        self.outcomes: list[Outcome] = []

    def ended(self, type: str, handler: str, outcome: Outcome, duration: float) -> None:
        self.outcomes.append(outcome)
        self.changed()

    async def wait_for(self, number: int) -> list[Outcome]:
        await self.until(lambda: len(self.outcomes) >= number)
        return self.outcomes


class RouterHarness:
    """
    A router with its connection to an agent.

    :ivar router: the router; add handlers before `start`.
    :ivar outcomes: the outcomes of its handlers.
    """

    service: RouterService

    def __init__(self, agent: Agent, **options: Any) -> None:
        self.router = Router()
        self.serf = Serf(agent.rpc)
        self.outcomes = OutcomeRecorder()
        self._options = options

    async def start(self, *specs: str) -> None:
        """Add these scripts, start the router and wait until it misses no event."""
        for spec in specs:
            self.router.add_script(spec)
        self.service = self.router.bind(self.serf, observer=self.outcomes, **self._options)
        self.service.startService()
        await self.service.when_active()

    async def close(self) -> None:
        if hasattr(self, "service"):
            await self.service.stopService()
        await self.serf.close()


#: Makes a `RouterHarness` that is closed after the test.
NewHarness = Callable[..., RouterHarness]
