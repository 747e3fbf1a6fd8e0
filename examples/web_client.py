"""
Fetch a page from the members of a role, whichever are alive.

    python web_client.py ROLE PORT_TAG PATH [TIMES]
    python web_client.py web http / 10

Each member with the tag ``role=ROLE`` has a web server at its gossip address, at the port in its
tag PORT_TAG. The requests go to these in turn. If a server can't be reached, the next one gets the
request.

It needs treq.
"""

import sys

from treq.client import HTTPClient
from twisted.internet import defer
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import react
from twisted.web.client import ResponseFailed

import txserf

TIMEOUT = 15  # seconds


async def main(
    reactor: IReactorTime, role: str, port_tag: str, path: str, times: str = "1"
) -> None:
    async with txserf.Serf() as serf:
        view = txserf.ClusterView(serf)
        client = HTTPClient(txserf.ServiceAgent(view, port_tag=port_tag))
        try:
            for _ in range(int(times)):
                response = await client.get(f"http://{role}{path}", timeout=TIMEOUT)
                # treq's timeout covers only the headers.
                body = await response.content().addTimeout(TIMEOUT, reactor)
                text = body.decode(errors="replace").rstrip()
                print(response.code, repr(text)[1:-1], flush=True)  # without control characters
        except txserf.SerfError as error:  # no agent, no member, or no connection to a member
            sys.exit(f"{role}: {error}")
        except ResponseFailed, defer.CancelledError, defer.TimeoutError:
            sys.exit(f"{role}: the server has not sent a complete response in time")
        finally:
            await view.stopService()


if __name__ == "__main__":
    react(main, sys.argv[1:])
