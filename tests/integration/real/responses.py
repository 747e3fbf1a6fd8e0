"""Wait for the responses that a `Client` receives from a real agent."""

from typing import Any

from tests.helpers.in_reactor import UNUSED_SEQ, Waitable
from txserf._core.client.client import Client
from txserf._core.client.requests import Response


class ResponseRecorder(Waitable):
    """
    A callback that keeps its responses, so that a test can wait for them.

    :ivar responses: the responses, in order.
    """

    def __init__(self) -> None:
        super().__init__()
        self.responses: list[Response] = []

    def __call__(self, response: Response) -> None:
        self.responses.append(response)
        self.changed()

    @property
    def records(self) -> list[Any]:
        """The bodies of the records."""
        return [response.body for response in self.responses]

    @property
    def names(self) -> list[str]:
        """The names of the events and queries."""
        return [record["Name"] for record in self.records]


async def round_trip(client: Client) -> None:
    """
    Wait until the agent has run all commands that *client* sent.

    An agent sends the reply that opens a stream a moment before it registers the stream. After
    this round trip no event is missed.
    """
    await client.stop(Stop=UNUSED_SEQ).request()
