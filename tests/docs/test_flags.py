"""``examples/flags.py`` converges, whatever happens to its events."""

import runpy

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

import txserf
from tests.helpers.paths import ROOT
from txserf.embedded import EmbeddedCluster

Flags = runpy.run_path(str(ROOT / "examples" / "flags.py"))["Flags"]

MANY = {f"flag{number}": "on" for number in range(100)}

MALFORMED = [
    b"",
    b"\xff",
    b"null",
    b"{}",
    b"[" * 450,
    b'[1,"key"]',
    b'[1,"key",null]',
    b'[1e999,"key","value"]',
    b'[1,"key","\\ud800"]',
    b'[1,"key","\xff"]',
    b'[1,"key","' + b"x" * 445 + b'"]',
]


class Fleet:
    """An embedded cluster of three, with the example on every node."""

    def __init__(self):
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=3, seed=1)
        self.values = {}
        self.programs = {}
        self.ended = []
        for name in self.cluster.agents:
            self.start(name)
        self.settle()

    def start(self, name):
        values = self.values[name] = {}
        flags = self.programs[name] = Flags(self.connect(name), values.__setitem__)
        flags.router.bind(flags.serf).startService()
        Deferred.fromCoroutine(flags.follow()).addBoth(self.ended.append)

    def connect(self, name):
        return txserf.Serf(self.cluster.agents[name].endpoint(), reactor=self.clock)

    def set(self, name, **values):
        for key, value in values.items():
            setting = Deferred.fromCoroutine(self.programs[name].set(key, value))
            setting.addErrback(self.ended.append)

    def settle(self, times=1):
        for _ in range(times):
            self.cluster.settle(self.clock)

    def check(self, expected):
        assert self.values == dict.fromkeys(self.programs, expected)
        assert not self.ended


@pytest.fixture
def fleet():
    return Fleet()


def test_an_event_spreads_a_flag_immediately(fleet):
    fleet.set("n2", color="red")
    fleet.clock.pump([0.01] * 5)
    fleet.check({"color": "red"})
    assert (fleet.programs["n1"].get("color"), fleet.programs["n1"].get("size")) == ("red", None)


@pytest.mark.parametrize(("loss", "delay"), [(0, 10), (0.3, 2), (0.9, 0), (1, 0)])
def test_all_nodes_get_the_latest_values(fleet, loss, delay):
    fleet.cluster.event_loss, fleet.cluster.event_delay = loss, delay
    fleet.set("n1", **MANY)
    for number, name in enumerate(["n1", "n2", "n3"] * 3):
        fleet.set(name, release=str(number))
        fleet.clock.advance(0.01)
    fleet.settle(2)
    fleet.check({**MANY, "release": "8"})


def test_the_last_of_two_values_in_the_same_moment_wins(fleet):
    fleet.set("n1", color="red")
    fleet.set("n1", color="blue")
    fleet.settle()
    fleet.check({"color": "blue"})


def test_a_new_node_gets_all_flags_even_the_largest(fleet):
    large = {"a" * 400: "é" * 15, "b": "b" * 430, "c": '"' * 210}
    fleet.set("n1", **MANY, **large)
    fleet.settle()
    fleet.start(fleet.cluster.add("n" * 128).name)
    fleet.settle()
    fleet.check({**MANY, **large})


def test_a_node_whose_agent_was_down_gives_and_gets_flags(fleet):
    fleet.cluster.fail("n3")
    fleet.set("n1", color="red")
    fleet.set("n3", size="large")
    fleet.settle(6)
    fleet.cluster.recover("n3")
    fleet.settle(6)
    fleet.check({"color": "red", "size": "large"})


def test_both_sides_of_a_partition_agree_afterwards(fleet):
    many = {f"flag{number}": "on" for number in range(600)}  # more than the agents replay
    fleet.cluster.partition(["n3"])
    fleet.set("n1", color="red", **many)
    fleet.settle()
    fleet.set("n3", color="blue")
    fleet.settle()
    fleet.cluster.heal()
    fleet.settle(2)
    fleet.check({**many, "color": "blue"})


def test_malformed_events_and_queries_are_ignored(fleet, caplog):
    stranger = fleet.connect(fleet.cluster.add("stranger").name)
    for payload in MALFORMED:
        stranger.event("flag", payload)
        stranger.query("flags", payload)
    fleet.settle()
    assert len(caplog.messages) == 3 * 2 * len(MALFORMED)

    fleet.set("n1", color="red")
    fleet.settle()
    fleet.check({"color": "red"})


@pytest.mark.parametrize("payload", [*MALFORMED[:5], *(b"[%s]" % each for each in MALFORMED[5:])])
def test_a_malformed_answer_does_not_keep_a_node_from_the_others(fleet, payload, caplog):
    fleet.cluster.event_loss = 1
    fleet.cluster.agents["n1"].latency = 0.1  # so that the stranger answers first
    fleet.cluster.add("a-stranger").handle_query("flags", lambda query: payload)
    fleet.set("n1", color="red")
    fleet.settle()
    fleet.check({"color": "red"})
    assert "ignoring a malformed answer from 'a-stranger'" in caplog.messages


def test_a_node_that_repeats_its_page_does_not_keep_a_node_from_the_others(fleet):
    fleet.cluster.event_loss = 1
    fleet.cluster.add("a-stranger").handle_query("flags", lambda query: b'[[1,"size","small"]]')
    fleet.settle()
    fleet.set("n1", color="red")
    fleet.settle()
    fleet.check({"color": "red", "size": "small"})


@pytest.mark.parametrize("value", ["x" * 450, 1, b"on"])
def test_a_flag_that_cannot_be_shared_is_refused(fleet, value):
    fleet.set("n1", color=value)
    assert "must be text, and fit" in fleet.ended.pop().getErrorMessage()
    fleet.settle()
    fleet.check({})


def test_following_ends_when_the_serf_is_closed(fleet):
    fleet.programs["n1"].serf.close()
    fleet.settle()
    (failure,) = fleet.ended
    assert failure.check(txserf.Disconnected)
