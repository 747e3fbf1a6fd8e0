"""The events that ``--embedded`` simulates."""

from __future__ import annotations

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from txserf.formatting.records import as_text
from txserf.serf.serf import Serf
from txserf.service.demo import Demo, greeting, make_cluster
from txserf.service.event_printer import EventPrinter


class DemoTests(SynchronousTestCase):
    """The demo on a clock, for a minute."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.lines: list[tuple[float, str]] = []

    def run_demo(self, nodes: int) -> None:
        cluster = make_cluster(nodes, self.clock)
        serf = Serf(cluster.endpoints(), reactor=self.clock)
        printer = EventPrinter(serf, self.write, as_text)
        demo = Demo(
            cluster,
            write=self.write,
            greeting=lambda: greeting(nodes, None),
            on_failure=self.on_failure,
            reactor=self.clock,
        )
        services: list[Any] = [demo, serf, printer]
        for service in services:
            service.startService()
        for _ in range(600):
            self.clock.advance(0.1)
        for service in reversed(services):
            service.stopService()
        self.clock.advance(20.0)
        self.clock.advance(20.0)

    def write(self, line: str) -> None:
        self.lines.append((self.clock.seconds(), line))

    def on_failure(self, reason: BaseException) -> None:
        raise reason

    def test_a_greeting_and_the_members_come_first(self) -> None:
        self.run_demo(30)
        texts = [line for _, line in self.lines]
        self.assertEqual(texts[:2], greeting(30, None))
        self.assertEqual([line.split()[0] for line in texts[2:32]], ["member"] * 30)
        self.assertRegex(texts[31], "^member web-12 .* role=web,version=2.4.0,zone=.$")

    def test_members_with_the_new_version_fail_until_the_old_one_is_deployed(self) -> None:
        self.run_demo(30)
        events = [line.split() for at, line in self.lines if at > 0.5]
        kinds = ["user", "member-update", "member-failed", "member-failed", "user", "member-join"]
        self.assertEqual([words[0] for words in events][:6], kinds)
        self.assertEqual(events[0][3], "2.4.1")
        self.assertEqual(events[4][3], "2.4.0")

        updated = sorted(events[1][1:])
        self.assertEqual(len(updated), 10)
        self.assertEqual(sorted(events[2][1:] + events[3][1:]), updated)
        self.assertEqual(sorted(events[5][1:]), updated)

    def test_the_demo_works_with_few_nodes(self) -> None:
        for nodes, failing in ((1, 0), (3, 1)):
            self.lines.clear()
            self.run_demo(nodes)
            self.assertEqual(sum("member-failed" in line for _, line in self.lines), failing)


class GreetingTests(SynchronousTestCase):
    def test_the_greeting_names_the_port(self) -> None:
        self.assertIn("1 agent.", greeting(1, None)[0])
        self.assertIn("txserf members -a 127.0.0.1:7373", greeting(1, 7373)[1])
