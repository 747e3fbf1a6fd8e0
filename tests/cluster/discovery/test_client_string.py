"""``clientFromString("serf:...")`` makes endpoints that share a view."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import clientFromString
from twisted.internet.testing import MemoryReactorClock

from tests.helpers.endpoint_case import FACTORY, EndpointCase
from tests.helpers.loop_cases import case
from txserf._cluster.discovery import client_string
from txserf._cluster.discovery.client_string import close_shared_views, endpoint_from_string
from txserf._cluster.discovery.endpoint import ServiceEndpoint
from txserf._cluster.membership.view import ClusterView
from txserf._core.serf.serf import Serf
from txserf.errors import Disconnected, InvalidHostURL, InvalidRequest


def view_of(endpoint: Any) -> ClusterView:
    assert isinstance(endpoint, ServiceEndpoint)
    return endpoint._view


class ClientStringTests(EndpointCase):
    def from_string(self, description: str) -> Any:
        return clientFromString(self.clock, description)

    def use_embedded_agent(self) -> None:
        """Connect shared views to an embedded agent, whichever host the description names."""

        def new_serf(hosts: object, *, reactor: object) -> Serf:
            return self.new_serf("n1")

        self.patch(client_string, "Serf", new_serf)

    def shut_down(self) -> None:
        assert isinstance(self.clock, MemoryReactorClock)
        self.assertNotIn("before", self.clock.triggers)  # that is when handlers drain
        for trigger, args, kwargs in self.clock.triggers["during"]["shutdown"]:
            stopped = trigger(*args, **kwargs)
            self.run_for(0.5)
            self.successResultOf(stopped)

    def test_a_description_can_set_policy_timeout_agent_and_port_tag(self) -> None:
        self.begin_with_first_member()
        self.use_embedded_agent()
        for number in (1, 2):
            self.nodes.add(f"w{number}", {"role": "web", "http": f"800{number}"})
        endpoint = self.from_string(
            r"serf:role=web:portTag=http:policy=round-robin:timeout=1.5:agent=10.0.0.1\:7373"
        )
        for _ in range(3):
            connecting = endpoint.connect(FACTORY)
            self.run_for(0.5)
            self.accept(connecting)
        self.assertEqual(self.ports, [8001, 8002, 8001])
        self.assertEqual(self.timeouts, [1.5] * 3)
        self.assertEqual(repr(endpoint), "<ServiceEndpoint: role='web'>")
        self.shut_down()

    def test_without_a_timeout_a_member_gets_five_seconds(self) -> None:
        self.use_embedded_agent()
        connecting = self.from_string("serf:port=80").connect(FACTORY)
        self.run_for(0.5)
        self.accept(connecting)
        self.assertEqual(self.timeouts, [5.0])
        self.shut_down()

    def test_endpoints_with_the_same_reactor_and_agent_share_a_view(self) -> None:
        default = view_of(self.from_string("serf:port=80"))
        with_tag = view_of(self.from_string("serf:port=80:role=web"))
        same_agent = view_of(self.from_string(r"serf:port=80:agent=127.0.0.1\:7373"))
        self.assertIs(with_tag, default)
        self.assertIs(same_agent, default)

        two_agents = view_of(self.from_string("serf:port=80:agent=10.0.0.1,b"))
        labels = [host.label for host in two_agents.serf.factory.hosts]
        self.assertEqual(labels, ["10.0.0.1:7373", "b:7373"])

        other_agent = view_of(self.from_string("serf:port=80:agent=10.0.0.2"))
        other_reactor = view_of(endpoint_from_string(MemoryReactorClock(), port="80"))
        self.assertEqual(len({default, two_agents, other_agent, other_reactor}), 4)

    def test_reactor_shutdown_closes_the_view_and_its_connection(self) -> None:
        self.use_embedded_agent()
        endpoint = self.from_string("serf:role=web:port=8080")
        endpoint.connect(FACTORY).addErrback(lambda _: None)
        self.run_for(0.5)
        view = view_of(endpoint)
        self.assertTrue(view.running)
        self.assertTrue(view.serf.running)

        self.shut_down()
        self.assertFalse(view.running)
        self.assertFalse(view.serf.running)
        self.failureResultOf(endpoint.connect(FACTORY), Disconnected)

    def test_close_shared_views_leaves_a_clean_reactor(self) -> None:
        self.use_embedded_agent()
        for _ in range(2):
            connecting = self.from_string("serf:port=80").connect(FACTORY)
            self.run_for(0.5)
            self.accept(connecting)
            closed = close_shared_views(self.clock)
            self.run_for(0.1)
            self.successResultOf(closed)
            self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_the_shutdown_does_not_wait_for_a_connection_that_never_closes(self) -> None:
        self.use_embedded_agent()
        endpoint = self.from_string("serf:port=80")
        endpoint.connect(FACTORY)
        self.run_for(0.5)
        never_closes = self.patch(view_of(endpoint).serf.factory, "disconnect", Deferred)
        closed = close_shared_views(self.clock)
        self.run_for(2.1)
        never_closes.restore()
        self.successResultOf(closed)

    def test_an_invalid_description_is_rejected(self) -> None:
        for description, expected in [
            ("serf:web:port=80", "such as role=web, not 'web'"),
            ("serf:role=web", "either port= or portTag="),
            ("serf:role=web:port_tag=http", "either port= or portTag="),
            ("serf:port=80:portTag=http", "either port= or portTag="),
            ("serf:port=http", "from 1 to 65535, not 'http'"),
            ("serf:port=99999", "from 1 to 65535, not '99999'"),
            ("serf:port=80:policy=fastest", "policy"),
            ("serf:port=80:timeout=3s", "serf: timeout must be a finite number of seconds"),
            ("serf:port=80:timeout=", "above 0, not ''"),
            ("serf:port=80:timeout=0", "above 0, not '0'"),
            ("serf:port=80:timeout=inf", "above 0, not 'inf'"),
        ]:
            with case(description):
                error = self.assertRaises(InvalidRequest, self.from_string, description)
                self.assertIn(expected, str(error))
        error = self.assertRaises(
            InvalidHostURL, self.from_string, r"serf:port=80:agent=s3cret@10.0.0.1\:x"
        )
        self.assertNotIn("s3cret", str(error))

    def test_tags_can_have_the_names_of_parameters(self) -> None:
        endpoint = self.from_string("serf:port=80:self=a:reactor=b:tags=c:view=d:more=e:port_tag=f")
        tags = "self='a', reactor='b', tags='c', view='d', more='e', port_tag='f'"
        self.assertEqual(repr(endpoint), f"<ServiceEndpoint: {tags}>")
