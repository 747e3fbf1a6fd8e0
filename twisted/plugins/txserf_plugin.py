"""
The plugins for Twisted: ``twistd txserf``, and ``serf:`` endpoints.

``twistd --help`` loads all plugins, so this file imports txserf only when a plugin is used.

Do not rename the variables below. Twisted saves their names in ``dropin.cache``, and reads this
file again only if it is newer than the cache. Some installers keep old file times, and Twisted
would then look for a name that no longer exists.
"""

from twisted.application.service import ServiceMaker
from twisted.internet.interfaces import IStreamClientEndpointStringParserWithReactor
from twisted.plugin import IPlugin
from zope.interface import implementer

txserf = ServiceMaker(
    "txserf",
    "txserf.service",
    "Run scripts and Python functions for the events of a Serf cluster.",
    "txserf",
)


@implementer(IPlugin, IStreamClientEndpointStringParserWithReactor)
class _ServiceEndpointParser:
    """Creates a ``txserf.ServiceEndpoint`` for ``serf:role=web:portTag=http``."""

    prefix = "serf"

    # The first arguments are positional-only, because a tag may have any name.
    def parseStreamClient(self, reactor, /, *args, **kwargs):
        from txserf._cluster.discovery.client_string import endpoint_from_string

        return endpoint_from_string(reactor, *args, **kwargs)


txserf_endpoint = _ServiceEndpointParser()
