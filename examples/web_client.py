"""
Fetch a page from the members of a role, whichever are alive.

    python web_client.py ROLE PORT_TAG PATH [TIMES]
    python web_client.py web http /index.html 10

Each member with the tag ``role=ROLE`` has a web server at its gossip address, at the port in its
tag PORT_TAG. The requests go to these in turn. If a server can't be reached, the next one gets the
request.

It needs treq.
"""

from __future__ import annotations

import sys

from treq.client import HTTPClient
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react

import txserf


async def main(
    reactor: IReactorCore, role: str, port_tag: str, path: str, times: str = "1"
) -> None:
    async with txserf.Serf() as serf:
        view = txserf.ClusterView(serf)
        client = HTTPClient(txserf.ServiceAgent(view, port_tag=port_tag))
        try:
            for _ in range(int(times)):
                response = await client.get(f"http://{role}{path}")
                text = await response.text()
                print(response.code, text.rstrip(), flush=True)
        except txserf.ConnectError as error:  # This includes NoMember.
            sys.exit(f"{role}: {error}")
        finally:
            await view.stopService()


if __name__ == "__main__":
    react(main, sys.argv[1:])
