"""A node of the rolling restart. Its restart lasts until the file ``restarted`` exists."""

from pathlib import Path

from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import inlineCallbacks
from twisted.internet.task import deferLater

import txserf
from tests.integration.applications.rollout import make_service


@inlineCallbacks
def restart():
    print("restarting")
    while not Path("restarted").exists():
        yield deferLater(reactor, 0.05)


application = Application("rollout")
services = make_service(txserf.Serf(), restart)
services.setServiceParent(application)


@inlineCallbacks
def report_subscription():
    yield services.getServiceNamed("handlers").when_active()
    print("subscribed")


reactor.callWhenRunning(report_subscription)
