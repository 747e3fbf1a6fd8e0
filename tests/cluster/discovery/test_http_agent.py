"""A `ServiceAgent` sends each request to the next member whose tag is the host of the URL."""

import socket
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionAborted
from twisted.internet.interfaces import ISystemHandle
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.web.client import HTTPConnectionPool, ResponseNeverReceived
from twisted.web.error import SchemeNotSupported
from twisted.web.iweb import IAgent, IResponse
from zope.interface import alsoProvides
from zope.interface.verify import verifyObject

from tests.helpers.endpoint_case import EndpointCase
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf._cluster.discovery.http_agent import ServiceAgent
from txserf.errors import InvalidRequest, NoMember


class RequestCase(EndpointCase):
    def setUp(self) -> None:
        super().setUp()
        self.begin_with_first_member()
        self.add_node("w1", role="web", http="8001")
        self.add_node("w2", role="web", http="8002")

    def agent(self, **options: Any) -> ServiceAgent:
        return ServiceAgent(self.ready_view(), **options)

    def get(self, agent: ServiceAgent, url: bytes = b"http://web/") -> Deferred[IResponse]:
        response = agent.request(b"GET", url)
        self.run_for(0.2)
        return response

    def respond(self, response: Deferred[IResponse]) -> bytes:
        """Accept the latest connection, send a response, and return the bytes of the request."""
        protocol = self.last_factory.buildProtocol(None)
        transport = StringTransport()
        protocol.makeConnection(transport)
        protocol.dataReceived(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual(self.successResultOf(response).code, 204)
        sent: bytes = transport.value()
        return sent

    def accept_request(self) -> Any:
        """Accept the latest connection without responding, and return its protocol."""
        protocol = self.last_factory.buildProtocol(None)
        protocol.makeConnection(StringTransport())
        return protocol


class RequestTests(RequestCase):
    def test_requests_go_to_the_members_in_turn(self) -> None:
        agent = self.agent(port_tag="http")
        verifyObject(IAgent, agent)
        for _ in range(3):
            self.respond(self.get(agent))
        self.assertEqual(
            self.addresses, [("127.0.0.1", 8001), ("127.0.0.1", 8002), ("127.0.0.1", 8001)]
        )

    def test_a_member_gets_the_path_and_the_host_of_the_url(self) -> None:
        request = self.respond(self.get(self.agent(port_tag="http"), b"http://web/a/b?c=d"))
        self.assertIn(b"GET /a/b?c=d HTTP/1.1\r\n", request)
        self.assertIn(b"Host: web\r\n", request)

    def test_the_next_member_gets_a_request_if_one_cannot_be_reached(self) -> None:
        response = self.get(self.agent(port_tag="http"))
        self.refuse()
        self.respond(response)
        self.assertEqual(self.addresses, [("127.0.0.1", 8001), ("127.0.0.1", 8002)])

    def test_a_pool_keeps_a_connection_to_each_member(self) -> None:
        pool = HTTPConnectionPool(self.clock)
        agent = self.agent(port_tag="http", pool=pool)
        for _ in range(2):
            self.respond(self.get(agent))
        self.get(agent)
        self.get(agent)
        self.assertEqual(len(self.attempts), 2)
        pool.closeCachedConnections()

    def start_unanswered_request(self, agent: ServiceAgent) -> StringTransport:
        """Send a request that is never answered, and return its transport."""
        self.get(agent)
        transport = StringTransport()
        self.last_factory.buildProtocol(None).makeConnection(transport)
        return transport

    def test_only_connections_to_failed_members_are_aborted(self) -> None:
        transports = []
        for status in (None, "alive"):
            agent = ServiceAgent(self.ready_view(status=status), port_tag="http")
            for _ in range(2):
                transports.append(self.start_unanswered_request(agent))
        self.nodes.fail("w1")
        self.nodes.leave("w2")
        self.nodes.settle(self.clock)
        aborted = [transport.disconnected for transport in transports]
        self.assertEqual(aborted, [True, False, True, False])

    def test_connections_stay_while_the_view_is_isolated(self) -> None:
        self.serf = self.new_serf("n1")
        transport = self.start_unanswered_request(self.agent(port_tag="http"))
        self.nodes.partition(["n1"])
        self.nodes.settle(self.clock)
        self.assertFalse(transport.disconnected)

    def test_an_aborted_pooled_get_goes_to_the_next_member(self) -> None:
        pool = HTTPConnectionPool(self.clock)
        agent = self.agent(port_tag="http", pool=pool)
        self.get(agent)
        protocol = self.accept_request()
        protocol.dataReceived(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.start_unanswered_request(agent)
        response = self.get(agent)

        self.nodes.fail("w1")
        self.nodes.settle(self.clock)
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.respond(response)
        self.assertEqual(self.ports, [8001, 8002, 8002])
        pool.closeCachedConnections()

    @pytest.mark.linux
    def test_connections_have_a_tcp_user_timeout(self) -> None:
        self.get(self.agent())
        with socket.socket() as handle:
            transport: Any = StringTransport()
            transport.getHandle = lambda: handle
            alsoProvides(transport, ISystemHandle)
            self.last_factory.buildProtocol(None).makeConnection(transport)
            self.assertEqual(handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT), 15_000)

    def test_the_port_defaults_to_that_of_the_url(self) -> None:
        self.get(self.agent(), b"http://web:8080/")
        self.get(self.agent(port=9090), b"http://web:8080/")
        self.assertEqual(self.ports, [8080, 9090])

    def test_a_connection_gets_the_connect_timeout(self) -> None:
        self.get(self.agent())
        self.get(self.agent(connect_timeout=0.5))
        self.assertEqual(self.timeouts, [5.0, 0.5])

    def test_without_a_member_the_request_fails(self) -> None:
        for host in (b"db", b"w.b"):
            with case(host):
                self.failureResultOf(self.get(self.agent(), b"http://" + host), NoMember)

    def test_https_is_refused_and_not_sent_in_the_clear(self) -> None:
        self.failureResultOf(self.get(self.agent(), b"https://web/"), SchemeNotSupported)

    def test_an_invalid_argument_is_rejected(self) -> None:
        self.assertRaises(InvalidRequest, self.agent, policy="fastest")
        self.assertRaises(InvalidRequest, self.agent, connect_timeout=0)


class FailedMemberTests(RequestCase):
    def setUp(self) -> None:
        super().setUp()
        self.nodes.fail("w1")
        self.nodes.fail("w2")
        self.nodes.settle(self.clock)

    def send_on_pooled_connection(self, method: bytes) -> tuple[Deferred[IResponse], Any]:
        """Send a request to w1 on a reused connection, and return its response and protocol."""
        pool = HTTPConnectionPool(self.clock)
        self.addCleanup(pool.closeCachedConnections)
        agent = self.agent(port_tag="http", try_failed=True, pool=pool)
        self.get(agent)
        protocol = self.accept_request()
        protocol.dataReceived(b"HTTP/1.1 204 No Content\r\n\r\n")
        return agent.request(method, b"http://web/"), protocol

    def test_failed_members_get_requests_only_with_try_failed(self) -> None:
        self.failureResultOf(self.get(self.agent()), NoMember)
        self.respond(self.get(self.agent(try_failed=True)))

    def test_a_pool_repeats_a_get_on_the_failed_member(self) -> None:
        response, protocol = self.send_on_pooled_connection(b"GET")
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.respond(response)
        self.assertEqual(self.ports, [8001, 8001])

    def test_a_pool_repeats_a_get_on_a_member_that_has_recovered_since(self) -> None:
        response, protocol = self.send_on_pooled_connection(b"GET")
        self.nodes.recover("w1")
        self.nodes.settle(self.clock)
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.respond(response)
        self.assertEqual(self.ports, [8001, 8001])

    def test_a_pool_does_not_repeat_a_get_on_a_member_that_has_left_since(self) -> None:
        response, protocol = self.send_on_pooled_connection(b"GET")
        self.serf.force_leave("w1")
        self.nodes.settle(self.clock)
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.respond(response)
        self.assertEqual(self.ports, [8001, 8002])

    def test_a_post_is_never_sent_twice(self) -> None:
        response, protocol = self.send_on_pooled_connection(b"POST")
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.failureResultOf(response, ResponseNeverReceived)
        self.assertEqual(self.ports, [8001])


class HungServerTests(RequestCase):
    WARNING = "avoiding member w1: it keeps failing, now with ResponseNeverReceived"

    def setUp(self) -> None:
        super().setUp()
        self.nodes.leave("w2")
        self.nodes.settle(self.clock)
        self.client = self.agent(port_tag="http")
        self.log = Log(self)
        self.patch(self.clock, "running", True)

    def send_request_that_times_out(self, timeout: float = 1.0) -> None:
        response = self.client.request(b"GET", b"http://web/")
        response.addErrback(Failure.trap, ResponseNeverReceived)
        self.accept_request()
        self.clock.callLater(timeout, response.cancel)  # as treq does

    def hang_for(self, seconds: int) -> None:
        """Send a request every second. Each times out after a second."""
        for _ in range(seconds):
            self.send_request_that_times_out()
            self.clock.advance(1.0)

    def test_the_only_server_is_named_once_when_it_has_failed_for_ten_seconds(self) -> None:
        self.hang_for(10)
        self.assertEqual(self.log.texts, [])
        for seconds in (3, 30):
            self.hang_for(seconds)
            self.assertEqual(self.log.texts, [self.WARNING])

    def test_a_server_is_named_although_another_one_works(self) -> None:
        self.add_node("w3", role="web", http="8003")
        for _ in range(2):
            self.hang_for(1)
            self.respond(self.get(self.client))
            self.run_for(60.0)
        self.assertEqual(self.log.texts, [self.WARNING])

    def test_requests_that_began_before_the_first_failure_log_nothing(self) -> None:
        for timeout in (1.0, 30.0):
            self.send_request_that_times_out(timeout)
        self.run_for(31.0)
        self.assertEqual(self.log.texts, [])

    def test_a_shutdown_logs_nothing_even_after_an_earlier_slow_page(self) -> None:
        reactor: Any = self.clock
        self.hang_for(1)
        self.run_for(60.0)
        waiting = self.get(self.client)
        protocol = self.accept_request()
        connecting = self.get(self.client)

        reactor.crash()  # a real reactor also does this before it drops all connections
        protocol.connectionLost(Failure(ConnectionAborted()))
        self.refuse()
        self.failureResultOf(waiting, ResponseNeverReceived)
        self.failureResultOf(connecting)
        self.assertEqual(self.log.texts, [])

    def test_after_a_success_it_takes_another_ten_seconds_to_be_named(self) -> None:
        self.hang_for(13)
        self.respond(self.get(self.client))
        self.hang_for(10)
        self.assertEqual(self.log.texts, [self.WARNING])
        self.hang_for(3)
        self.assertEqual(self.log.texts, [self.WARNING] * 2)

    def test_the_warning_does_not_hide_a_later_refusal(self) -> None:
        self.hang_for(13)
        response = self.get(self.client)
        self.refuse()
        self.failureResultOf(response)
        self.assertEqual(self.log.texts, [self.WARNING, "avoiding member w1: connection refused"])

    def test_a_refusal_does_not_hide_a_later_hang(self) -> None:
        response = self.get(self.client)
        self.refuse()
        self.failureResultOf(response)
        self.hang_for(13)
        self.assertEqual(self.log.texts, ["avoiding member w1: connection refused", self.WARNING])
