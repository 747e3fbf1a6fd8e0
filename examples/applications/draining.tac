"""
A web server that advertises itself, and stops without losing requests.

    twistd -ny draining.tac
"""

from twisted.application import service, strports
from twisted.internet import reactor, task
from twisted.web import resource, server, static

import txserf

PAUSE = 3  # seconds


class DrainingService(service.MultiService):
    def stopService(self):
        # txserf withdraws the tags as soon as the shutdown begins, even if its service still runs.
        # Keep serving until the clients have noticed.
        return task.deferLater(reactor, PAUSE, super().stopService)


root = resource.Resource()
root.putChild(b"", static.Data(b"hello\n", "text/plain"))
serf = txserf.Serf()

application = service.Application("web")
parent = DrainingService()
parent.setServiceParent(application)
serf.setServiceParent(parent)
strports.service("tcp:8080", server.Site(root)).setServiceParent(parent)
reactor.callWhenRunning(serf.advertise, {"http": "8080"})
