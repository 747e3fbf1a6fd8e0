"""No file is written from the partial list of an agent that is still learning its cluster."""

from typing import Any
from unittest import mock

from tests.helpers.folders import new_folder
from tests.helpers.large_agent_case import LargeAgentCase
from txserf import ClusterView, Template
from txserf._cluster.membership import trust
from txserf._support import processes
from txserf.errors import SerfError


class JoiningTests(LargeAgentCase):
    def setUp(self) -> None:
        super().setUp()
        folder = new_folder(self)
        self.source = folder / "t.j2"
        self.source.write_text("{{ select() | length }}")
        self.file = folder / "out"
        self.file.write_text("old")

    def new_template(self, **options: Any) -> Template:
        view = ClusterView(self.serf, **options)
        view.startService()
        return Template(view, self.source, self.file)

    def start_template(self) -> Template:
        template = self.new_template()
        template.startService()
        self.requests_within(0)
        return template

    def contents_while_growing(self, *sizes: int) -> set[str]:
        """Let the agent list each of these sizes for a second. Return what the file contained."""
        contents = set()
        for size in sizes:
            self.grow_to(size)
            for _ in range(4):
                self.requests_within(0.25)
                contents.add(self.file.read_text())
        return contents

    def test_a_first_list_that_is_shorter_than_the_count_in_stats_is_not_written(self) -> None:
        self.grow_to(200)
        self.added_per_answer = 1
        self.start_template()
        self.added_per_answer = 0
        self.assertEqual(self.contents_while_growing(300, 300, 300), {"old", "300"})

    def test_a_join_that_pauses_between_the_list_and_the_stats_is_not_written(self) -> None:
        self.start_template()
        self.assertEqual(self.contents_while_growing(2, 300, 300, 300), {"old", "300"})

    def test_a_file_that_was_written_before_a_late_join_also_waits(self) -> None:
        self.start_template()
        self.requests_within(61)
        self.assertEqual(self.contents_while_growing(2, 300, 300, 300), {"1", "300"})

    def test_a_short_resync_does_not_take_a_pause_for_the_end_of_the_join(self) -> None:
        self.new_template(resync=0.25).startService()
        self.requests_within(2)
        self.assertEqual(self.contents_while_growing(2, 100, 300, 300, 300), {"old", "300"})

    def test_a_missing_file_also_waits(self) -> None:
        self.file.unlink()
        self.added_per_answer = 10
        template = self.start_template()
        self.assertFalse(self.file.exists())
        template.stopService()

    def test_a_small_cluster_that_joins_a_large_one_also_waits(self) -> None:
        self.grow_to(3)
        self.start_template()
        self.grow_to(10)
        self.added_per_answer = 10
        self.requests_within(1)
        self.added_per_answer = 0
        self.assertEqual(self.contents_while_growing(300, 300, 300), {"3", "300"})

    def test_write_once_waits_for_the_whole_list_despite_a_long_resync(self) -> None:
        template = self.new_template(resync=3600)
        self.added_per_answer = 10
        self.requests_within(0)
        self.added_per_answer = 0
        written = template.write_once()
        self.assertEqual(self.contents_while_growing(300, 300), {"old", "300"})
        self.successResultOf(written)

    def test_the_file_follows_a_cluster_in_which_members_keep_joining(self) -> None:
        self.grow_to(500)
        self.added_per_answer = 1
        self.start_template()
        self.requests_within(2)
        for _ in range(5):
            before = self.file.read_text()
            self.requests_within(1)
            self.assertNotEqual(self.file.read_text(), before)

    def test_the_file_follows_a_new_cluster_whose_nodes_start_one_by_one(self) -> None:
        self.start_template()
        self.assertLessEqual({"5", "6"}, self.contents_while_growing(2, 3, 4, 5, 6, 7))

    def test_the_file_waits_at_most_a_minute(self) -> None:
        self.patch(trust, "_GROWTH", 1.0)  # no real cluster grows by a tenth for so long
        self.added_per_answer = 1
        self.start_template()
        self.requests_within(59)
        self.assertEqual(self.file.read_text(), "old")
        self.requests_within(2)
        self.assertNotEqual(self.file.read_text(), "old")

    def test_write_once_fails_if_the_agent_is_lost_during_its_join(self) -> None:
        run_shell = mock.Mock()
        self.patch(processes, "run_shell", run_shell)
        view = ClusterView(self.serf)
        view.startService()
        self.added_per_answer = 10
        written = Template(view, self.source, self.file, check="check %s").write_once()
        self.requests_within(0)
        self.reconnect()
        self.clock.advance(0.5)
        self.failureResultOf(written, SerfError)
        run_shell.assert_not_called()
