"""The RPC key of a host with TLS is never sent as plain text."""

from typing import NoReturn

from twisted.internet.endpoints import clientFromString
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IReactorPluggableNameResolver,
)
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import alsoProvides, implementer

from tests.helpers.fakes import Endpoint, FakeAgent, Reactor
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf import AuthenticationError, Host, InvalidHostURL, SerfClientFactory


@implementer(IOpenSSLClientConnectionCreator)
class UnusedOptions:
    def clientConnectionForTLS(self, tlsProtocol: object) -> NoReturn:
        raise AssertionError("these tests make no TLS connection")


class PlainConnectionCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = Reactor()
        self.log = Log(self)

    def new_factory(self, *listed: Host) -> SerfClientFactory:
        return SerfClientFactory(listed, auth_key="s3cret", reactor=self.reactor)

    def assert_refused(self, factory: SerfClientFactory, agent: FakeAgent) -> None:
        connected = factory.when_connected()
        self.assertEqual(agent.read_requests(), [])
        agent.finish_closing()
        error = self.failureResultOf(connected, AuthenticationError).value
        self.assertIn("start()", str(error))
        self.assertIn("start()", " ".join(self.log.texts))


class TLSOptionsTests(PlainConnectionCase):
    def setUp(self) -> None:
        super().setUp()
        self.plain = Host("127.0.0.1", 7373)
        self.secure = Host("127.0.0.1", 7374, tls=UnusedOptions())

    def test_connect_tcp_ends_before_the_handshake_and_is_not_repeated(self) -> None:
        for listed in ([self.secure], [self.plain, self.secure]):
            with case(listed):
                factory = self.new_factory(*listed)
                agent = self.reactor.connectTCP("127.0.0.1", 7374, factory).accept()
                self.assert_refused(factory, agent)
                self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_a_plain_endpoint_ends_before_the_handshake(self) -> None:
        factory = self.new_factory(self.secure)
        endpoint = Endpoint()
        endpoint.connect(factory)
        self.assert_refused(factory, endpoint.accept())

    def test_start_still_connects_to_another_host_without_tls(self) -> None:
        factory = self.new_factory(self.plain, self.secure)
        factory.start()
        self.reactor.connectors[0].accept().answer_handshake()
        self.assertEqual(factory.connections, 1)


class TLSEndpointTests(PlainConnectionCase):
    """txserf knows these endpoints by private names, which a new Twisted may change."""

    def setUp(self) -> None:
        super().setUp()
        alsoProvides(self.reactor, IReactorPluggableNameResolver)  # ``tls:`` warns without this
        vars(self.reactor)["nameResolver"] = None

    def factory_for(self, description: str) -> SerfClientFactory:
        return self.new_factory(Host(endpoint=clientFromString(self.reactor, description)))

    def test_every_tls_endpoint_of_twisted_refuses_a_plain_connection(self) -> None:
        for description in ("tls:localhost:7374", "ssl:127.0.0.1:7374"):
            with case(description):
                factory = self.factory_for(description)
                agent = self.reactor.connectTCP("127.0.0.1", 7374, factory).accept()
                self.assert_refused(factory, agent)

    def test_an_earlier_start_does_not_let_a_plain_endpoint_send_the_key(self) -> None:
        factory = self.factory_for("ssl:127.0.0.1:7374")
        factory.start()
        factory.disconnect()
        endpoint = Endpoint()
        endpoint.connect(factory)
        self.assertEqual(endpoint.accept().read_requests(), [])

    def test_a_plain_endpoint_of_twisted_allows_a_plain_connection(self) -> None:
        factory = self.factory_for("tcp:127.0.0.1:7373")
        self.reactor.connectTCP("127.0.0.1", 7373, factory).accept().answer_handshake()
        self.assertEqual(factory.connections, 1)


class ArgumentTests(SynchronousTestCase):
    def test_anything_but_the_options_of_twisted_is_refused(self) -> None:
        error = self.assertRaises(InvalidHostURL, Host, tls=True)
        self.assertIn("optionsForClientTLS()", str(error))
