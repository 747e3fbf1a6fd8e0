"""Send one request after the other to the members, and print how each of them ends."""

import sys

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater, react
from twisted.web.client import HTTPConnectionPool, ResponseFailed, readBody
from twisted.web.http_headers import Headers

import txserf


async def main(reactor: IReactorTime, host: str) -> None:
    view = txserf.ClusterView(txserf.Serf(host))
    agent = txserf.ServiceAgent(view, pool=HTTPConnectionPool(reactor))
    headers = Headers({"Host": ["localhost"]})  # The API refuses names that it does not know.
    while True:
        try:
            response = await agent.request(b"GET", b"http://web:9100/health", headers)
            await readBody(response)
            print(response.code, flush=True)
        except ResponseFailed as error:
            print(error, flush=True)
        await deferLater(reactor, 0.2)


if __name__ == "__main__":
    react(main, sys.argv[1:])
