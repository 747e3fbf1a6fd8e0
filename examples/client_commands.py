"""
List the live members with `Client`, send a ``hello`` event, and watch until it comes back.

    python client_commands.py
"""

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import react

import txserf


def event_received(response: txserf.Response) -> None:
    print("received", response.body)
    raise txserf.StopReceiveData  # this ends the watch


async def main(reactor: IReactorTime) -> None:
    async with txserf.Client(reactor=reactor) as client:
        # Both commands go out in one write, and their responses come back in this order.
        stats, members = await client.stats().members(Status="alive").request(timeout=5)
        assert stats.body is not None and members.body is not None
        print("connected to", repr(stats.body["agent"]["name"]))
        for member in members.body["Members"]:
            print("alive:", repr(member["Name"]))

        # The stream is open when the command after it has been answered.
        client.stream(Type="user:hello").add_callback(event_received)
        client.stats().add_callback(lambda _: client.event(Name="hello", Coalesce=False).request())
        await client.watch(timeout=5)


if __name__ == "__main__":
    react(main)
