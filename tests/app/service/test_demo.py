"""The events that ``--embedded`` simulates."""

import cProfile
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
from txserf._app.formatting.records import as_text
from txserf._app.service.demo import Demo, make_cluster
from txserf._app.service.event_printer import EventPrinter
from txserf._core.serf.serf import Serf


class DemoTests(SynchronousTestCase):
    """The demo on a clock, for a minute."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.lines: list[tuple[float, str]] = []

    def run_demo(self, *, nodes: int, port: int | None = None) -> None:
        cluster = make_cluster(nodes, self.clock)
        serf = Serf(cluster.endpoints(), reactor=self.clock)
        printer = EventPrinter(serf, self.write, as_text)
        demo = Demo(
            cluster,
            write=self.write,
            port=port,
            page=lambda: None,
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
        self.run_demo(nodes=30)
        texts = [line for _, line in self.lines]
        self.assertIn("cluster of 30 agents.", texts[0])
        self.assertEqual([line.split()[0] for line in texts[2:32]], ["member"] * 30)
        self.assertRegex(texts[31], "^member web-12 .* role=web,version=2.4.0,zone=.$")

    def test_members_with_the_new_version_fail_until_the_old_one_is_deployed(self) -> None:
        self.run_demo(nodes=30)
        events = [line.split() for at, line in self.lines if at > 0.5]
        while events[2][0] == "member-update":  # the deploy can take more than one poll
            events[1] += events.pop(2)[1:]
        kinds = ["user", "member-update", "member-failed", "member-failed", "user", "member-join"]
        self.assertEqual([words[0] for words in events][:6], kinds)
        self.assertEqual(events[0][3], "2.4.1")
        self.assertEqual(events[4][3], "2.4.0")

        updated = sorted(events[1][1:])
        self.assertEqual(len(updated), 10)
        self.assertEqual(sorted(events[2][1:] + events[3][1:]), updated)
        self.assertEqual(sorted(events[5][1:]), updated)

    def count_calls_of_a_deploy(self, nodes: int) -> int:
        clock = Clock()
        cluster = make_cluster(nodes, clock)
        demo = Demo(
            cluster, write=self.write, page=lambda: None, on_failure=self.on_failure, reactor=clock
        )
        with cProfile.Profile() as profile:
            demo.startService()
            while cluster.agents["web-02"].running:
                clock.advance(0.1)
        demo.stopService()
        return sum(entry.callcount for entry in profile.getstats())

    def test_a_deploy_to_ten_times_the_nodes_takes_at_most_twelve_times_the_calls(self) -> None:
        small = self.count_calls_of_a_deploy(50)
        self.assertLessEqual(self.count_calls_of_a_deploy(500), 12 * small)

    def test_the_demo_works_with_few_nodes(self) -> None:
        for nodes, failing in ((1, 0), (3, 1)):
            with case(nodes):
                self.lines.clear()
                self.run_demo(nodes=nodes)
                self.assertEqual(sum("member-failed" in line for _, line in self.lines), failing)

    def test_the_greeting_names_the_port(self) -> None:
        self.run_demo(nodes=1, port=7373)
        self.assertIn("1 agent.", self.lines[0][1])
        self.assertIn("txserf members -a 127.0.0.1:7373", self.lines[1][1])

    def test_the_agents_run_again_when_the_service_is_restarted(self) -> None:
        cluster = make_cluster(2, self.clock)
        demo = Demo(
            cluster, is_quiet=True, write=self.write, page=lambda: None, on_failure=self.on_failure
        )
        demo.stopService()
        demo.privilegedStartService()
        demo.startService()

        members = Serf(cluster.endpoints(), reactor=self.clock).members(status="alive")
        cluster.settle(self.clock)
        self.assertEqual(len(self.successResultOf(members)), 2)

    def test_the_address_stays_on_a_small_terminal_while_the_story_repeats(self) -> None:
        lines: list[str] = []
        demo = Demo(
            make_cluster(30, self.clock),
            port=17373,
            narrate=True,
            write=lines.append,
            page=lambda: "http://127.0.0.1:9100/",
            on_failure=self.on_failure,
            reactor=self.clock,
        )
        demo.startService()
        self.addCleanup(demo.stopService)
        for _ in range(600):
            self.clock.advance(1)
            self.assertIn("Web page: http://127.0.0.1:9100/", lines[-23:])

        self.assertGreater(len(lines), 24)
        self.assertLessEqual(max(map(len, lines)), 80)
        events = ["user:deploy", "member-failed", "member-failed", "user:deploy", "member-join"]
        self.assertEqual([line.split()[1] for line in lines[3:8]], events)
