"""
Print user events with a subclass of the Protocol and its factory, and survive the loss of an agent.

    SERF_RPC_ADDR=127.0.0.1:7373,127.0.0.1:7374 python protocol_subclass.py

Send an event with ``serf event deploy v2``. If your agents run ``-event-handler`` scripts, move
those to txserf, because the end of this stream can crash them.
"""

from typing import Any

from twisted.internet.interfaces import IConnector, IReactorTime
from twisted.internet.task import react
from twisted.python.failure import Failure

import txserf


class EventPrinter(txserf.SerfProtocol):
    async def connectionReady(self) -> None:
        # Every connection has a new protocol, so this subscribes again after a failover.
        await self.stream("user", on_record=self.event_received)
        show(f"subscribed to {self.host}")

    def event_received(self, record: dict[str, Any]) -> None:
        show(f"event {record['Name']!r}: {record['Payload']!r}")


class EventPrinterFactory(txserf.SerfClientFactory):
    protocol = EventPrinter

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        show(f"cannot connect: {reason.getErrorMessage()}")
        super().clientConnectionFailed(connector, reason)

    def clientConnectionLost(self, connector: IConnector, reason: Failure) -> None:
        show(f"disconnected: {reason.getErrorMessage()}")
        super().clientConnectionLost(connector, reason)


def show(text: str) -> None:
    print(text, flush=True)


async def main(reactor: IReactorTime) -> None:
    factory = EventPrinterFactory(reactor=reactor)
    factory.start()
    while True:
        protocol = await factory.when_connected()  # fails if all agents refuse the RPC key
        await protocol.when_closed()


if __name__ == "__main__":
    react(main)
