"""The Protocol and `Client` on real agents. trial also checks that the reactor is left clean."""

from contextlib import ExitStack
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredQueue
from twisted.python.failure import Failure
from twisted.trial.unittest import TestCase

from tests.helpers.agents import cluster, new_encrypt_key
from txserf import Client, Closed, SerfClientFactory, SerfProtocol


class Subscriber(SerfProtocol):
    """Subscribes to user events on every connection."""

    factory: SubscriberFactory

    def connectionMade(self) -> None:
        subscribed = self.call("stream", {"Type": "user"}, on_record=self.factory.events.put)
        subscribed.addCallback(lambda _: self.factory.subscribers.put(self))


class SubscriberFactory(SerfClientFactory):
    protocol = Subscriber

    def __init__(self, hosts: str, auth_key: str) -> None:
        super().__init__(hosts, auth_key=auth_key)
        self.subscribers: DeferredQueue[Subscriber] = DeferredQueue()
        self.events: DeferredQueue[Any] = DeferredQueue()


class RealAgentTests(TestCase):
    __test__ = False  # pytest ignores this class, because trial has to start the reactor itself

    def run(self, result: Any = None) -> None:
        # Kill the agents only after trial's check. Their end would close a forgotten connection.
        with ExitStack() as self.stack:
            super().run(result)

    def setUp(self) -> None:
        agents = cluster(2, rpc_auth="s3cret", encrypt=new_encrypt_key())
        self.agents = self.stack.enter_context(agents)
        self.hosts = ",".join(agent.rpc for agent in self.agents)

    async def test_a_stream_continues_on_the_next_agent(self) -> None:
        factory = SubscriberFactory(self.hosts, auth_key="s3cret")
        self.addCleanup(factory.disconnect)
        factory.start()

        first = await factory.subscribers.get()
        self.assertEqual(first.host, self.agents[0].rpc)
        await first.call("event", {"Name": "deploy", "Payload": b"v1"})
        self.assertEqual((await factory.events.get())["Payload"], b"v1")

        self.agents[0].kill()

        second = await factory.subscribers.get()
        self.assertEqual(second.host, self.agents[1].rpc)
        await second.call("event", {"Name": "deploy", "Payload": b"v2"})
        self.assertEqual((await factory.events.get())["Payload"], b"v2")

    async def test_disconnect_is_enough_to_clean_up_after_the_streams_of_a_client(self) -> None:
        client = Client(self.hosts, auth_key="s3cret")
        self.addCleanup(client.disconnect)
        opened: Deferred[Any] = Deferred()
        stream = client.stream().stats().add_callback(opened.callback).watch()
        await opened
        stream.addErrback(Failure.trap, CancelledError).cancel()
        client.stream().watch().addErrback(Failure.trap, Closed)
