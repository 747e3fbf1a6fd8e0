"""``event_loss`` and ``event_delay`` of an embedded cluster."""

import math

import pytest
from twisted.internet.task import Clock

import txserf
from txserf import blocking
from txserf.embedded import EmbeddedCluster

SENT = list(range(100))


class Nodes:
    """Three nodes, each with a program that records the numbers of its events."""

    def __init__(self, seed=1, **settings):
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=3, seed=seed)
        for name, value in settings.items():
            setattr(self.cluster, name, value)
        self.clients = [txserf.Serf(host, reactor=self.clock) for host in self.cluster.endpoints()]
        self.received = [self._record(serf) for serf in self.clients]
        self.settle()

    def _record(self, serf):
        numbers = []
        router = txserf.Router()
        router.user_event("number")(lambda event: numbers.append(int(event.payload)))
        router.query("name")(lambda query: "here")
        router.bind(serf).startService()
        return numbers

    def settle(self):
        self.cluster.settle(self.clock)

    def send_all(self):
        """Send from n1, and return what each node has received."""
        for number in SENT:
            self.clients[0].event("number", str(number))
        self.settle()
        return self.received


def test_by_default_all_events_arrive_in_order():
    assert Nodes().send_all() == [SENT] * 3


def test_each_other_node_loses_its_own_share_of_the_events():
    own, second, third = Nodes(event_loss=0.25).send_all()
    assert own == SENT
    assert second != third
    for numbers in (second, third):
        assert 60 < len(numbers) < 90
        assert numbers == sorted(numbers)


def test_a_total_loss_of_events_spares_queries_and_members():
    nodes = Nodes(event_loss=1)
    results = []
    nodes.clients[0].query("name").addCallback(results.append)
    nodes.cluster.add("web")
    assert nodes.send_all() == [SENT, [], []]
    nodes.clients[1].members().addCallback(results.append)
    nodes.settle()
    query, members = results
    assert (len(query.responses), len(members)) == (3, 4)


def test_lost_events_arrive_when_a_partition_heals():
    nodes = Nodes(event_loss=1)
    nodes.send_all()
    nodes.cluster.partition(["n3"])
    nodes.settle()
    nodes.cluster.heal()
    nodes.settle()
    assert nodes.received == [SENT] * 3


def test_delayed_events_arrive_out_of_order_within_one_settle():
    own, second, third = Nodes(event_delay=20).send_all()
    assert own == sorted(second) == sorted(third) == SENT
    assert SENT != second != third


def test_settle_waits_for_events_that_were_sent_with_an_earlier_delay():
    nodes = Nodes(event_delay=100)
    nodes.clients[0].event("number", "1")
    nodes.clock.pump([0.01] * 10)
    nodes.cluster.event_delay = 0
    nodes.clients[0].event("number", "2")
    nodes.settle()
    assert nodes.received == [[1, 2], [2, 1], [2, 1]]


@pytest.mark.parametrize("setting", ["event_loss", "event_delay"])
def test_the_seed_decides_what_arrives(setting):
    first, again, other = (Nodes(seed, **{setting: 0.5}).send_all() for seed in (1, 1, 2))
    assert first == again != other


@pytest.mark.parametrize("value", [-0.1, math.nan, math.inf, "0.5", None, True])
@pytest.mark.parametrize("setting", ["event_loss", "event_delay"])
def test_an_invalid_value_is_refused(setting, value):
    cluster = EmbeddedCluster(Clock())
    with pytest.raises(txserf.InvalidRequest, match=setting):
        setattr(cluster, setting, value)
    assert getattr(cluster, setting) == 0


def test_a_loss_in_percent_is_refused():
    with pytest.raises(txserf.InvalidRequest, match="from 0 to 1, not 25"):
        EmbeddedCluster(Clock()).event_loss = 25


def test_a_blocking_cluster_loses_and_delays_events():
    with blocking.EmbeddedCluster(nodes=2, seed=1) as cluster:
        assert (cluster.event_loss, cluster.event_delay) == (0, 0)
        first, second = cluster.endpoints()
        with blocking.Serf(first) as sender, blocking.Serf(second) as receiver:
            events = iter(receiver.stream("user:number"))
            cluster.event_loss = 1
            sender.event("number", "-1")
            cluster.event_loss = 0
            cluster.event_delay = 0.2
            for number in range(20):
                sender.event("number", str(number))
            numbers = [int(next(events).payload) for _ in range(20)]
    assert numbers != sorted(numbers) == list(range(20))
