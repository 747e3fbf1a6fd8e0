"""``txserf query --batch``: members change their tags, leave or join during a rollout."""

from twisted.internet.defer import CancelledError, Deferred

from tests.app.cli.cli_case import StartedCommand
from tests.app.cli.query_case import RolloutCase
from txserf import Serf


class ChangedTagsTests(RolloutCase):
    def replace_with_database(self, name: str) -> None:
        self.cluster.restart(name, {"role": "db"})
        self.advance(1)

    def assert_only_web1_was_asked(
        self, command: StartedCommand, *, not_asked: list[str], skipped: list[str]
    ) -> None:
        self.assertEqual(self.asked, ["web1"])
        self.assertEqual((command.json["not_asked"], command.json["skipped"]), (not_asked, skipped))

    def test_a_rollout_stops_before_a_database_that_has_taken_a_servers_name(self) -> None:
        command = self.deploy()
        self.replace_with_database("web2")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_only_web1_was_asked(command, not_asked=["web3"], skipped=["web2"])
        self.assertEqual(
            command.errors,
            "txserf: batch 1 of 3: web1\n"
            "txserf: succeeded: web1\n"
            "txserf: not asked: web3\n"
            "txserf: skipped: web2\n"
            "txserf: stopped before batch 2 of 3; no longer selected: web2\n",
        )

    def test_a_rollout_also_stops_for_a_member_in_the_middle_of_a_batch(self) -> None:
        for name in ("app1", "app2", "web4"):
            self.cluster.add(name, {"role": "web"}).handle_query("deploy", lambda query: "ok")
        command = self.deploy(batch=3)
        self.replace_with_database("web3")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_only_web1_was_asked(command, not_asked=["web2", "web4"], skipped=["web3"])

    def test_a_rollout_continues_up_to_a_server_that_was_drained(self) -> None:
        command = self.deploy("drain!=yes")
        self.cluster.restart("web3", {"role": "web", "drain": "yes"})
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=2), 3)
        self.assertEqual(self.asked, ["web1", "web2"])
        self.assertEqual((command.json["not_asked"], command.json["skipped"]), ([], ["web3"]))

    def test_a_member_that_has_had_its_turn_may_change_its_tags(self) -> None:
        command = self.deploy()
        self.answer.callback("ok")
        self.cluster.agents["web2"].latency = 1
        self.advance(0.5)
        self.replace_with_database("web1")
        self.assertEqual(command.exit_code(within=10), 0)
        self.assertEqual(command.json["succeeded"], ["web1", "web2", "web3"])
        self.assertEqual(command.json["skipped"], [])

    def test_a_member_that_has_only_died_is_asked_and_has_failed(self) -> None:
        command = self.deploy("alive")
        self.cluster.fail("web2")
        self.advance(10)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=22), 3)
        self.assertEqual(command.json["failed"], ["web2"])
        self.assert_only_web1_was_asked(command, not_asked=["web3"], skipped=[])

    def test_a_member_that_was_pruned_is_asked_and_does_not_answer(self) -> None:
        command = self.deploy()
        self.cluster.fail("web2")
        self.advance(10)
        self.run_command("force-leave", "web2", "--prune", within=5)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=22), 3)
        self.assertEqual(command.json["unknown"], ["web2"])
        self.assert_only_web1_was_asked(command, not_asked=["web3"], skipped=[])

    def test_a_database_is_also_skipped_if_it_has_failed_because_it_may_be_frozen(self) -> None:
        command = self.deploy()
        self.replace_with_database("web2")
        self.cluster.fail("web2")
        self.advance(10)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_only_web1_was_asked(command, not_asked=["web3"], skipped=["web2"])

    def test_the_summary_of_a_failure_knows_the_changes_during_its_batch(self) -> None:
        command = self.deploy()
        self.replace_with_database("web3")
        self.answer.callback("txserf-error: disk full")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_only_web1_was_asked(command, not_asked=["web2"], skipped=["web3"])

    def test_the_summary_after_ctrl_c_knows_the_changes_during_its_batch(self) -> None:
        command = self.deploy()
        self.replace_with_database("web3")
        result = command.cancel()
        self.advance(1)
        self.failureResultOf(result, CancelledError)
        self.assert_only_web1_was_asked(command, not_asked=["web2"], skipped=["web3"])

    def test_the_next_agent_supplies_the_tags_for_the_summary_after_a_lost_connection(self) -> None:
        command = self.deploy()
        self.replace_with_database("web3")
        self.cluster.fail("n1")
        self.assertEqual(command.exit_code(within=2), 1)
        self.assert_only_web1_was_asked(command, not_asked=["web2"], skipped=["web3"])

    def test_the_summary_remembers_a_change_that_the_next_agent_does_not_know(self) -> None:
        self.hosts = [self.hosts[0], self.cluster.add("lone", join=False).endpoint()]
        command = self.deploy()
        self.replace_with_database("web3")
        self.cluster.agents["web2"].handle_query("deploy", None)
        self.answer.callback("ok")
        self.advance(1)
        self.cluster.fail("n1")
        self.assertEqual(command.exit_code(within=2), 1)
        self.assert_only_web1_was_asked(command, not_asked=[], skipped=["web3"])

    def assert_web2_ignores_the_query_with(self, tags: dict[str, str]) -> None:
        self.tap().outdated["web2"] = {"Tags": {"role": "web", "zone": "a"}}
        command = self.deploy("zone=a")
        self.cluster.restart("web2", tags)
        self.advance(1)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=22), 3)
        self.assertEqual(self.asked, ["web1"])
        self.assertEqual(command.json["unknown"], ["web2"])

    def test_a_database_ignores_the_query_even_if_our_agent_still_lists_a_web_server(self) -> None:
        self.assert_web2_ignores_the_query_with({"role": "db", "zone": "a"})

    def test_a_server_also_ignores_the_query_if_only_the_second_tag_has_changed(self) -> None:
        self.assert_web2_ignores_the_query_with({"role": "web", "zone": "b"})

    def test_a_rollout_reaches_every_value_of_a_tag_and_reads_it_as_a_pattern(self) -> None:
        self.cluster.add("db1", {"role": "db"}).handle_query("deploy", lambda query: "ok")
        command = self.deploy("role=d.")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=2), 0)
        self.assertEqual(command.json["succeeded"], ["db1", "web1", "web2", "web3"])

    def test_a_pattern_that_only_python_understands_works_in_a_rollout(self) -> None:
        command = self.deploy("role=(?!db).+")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=2), 0)
        self.assertEqual(self.asked, ["web1", "web2", "web3"])

    def test_a_frozen_agent_delays_the_summary_by_only_a_second(self) -> None:
        command = self.deploy()
        self.cluster.agents["n1"].pause()
        result = command.cancel()
        self.advance(1.1)
        self.assert_only_web1_was_asked(command, not_asked=["web2", "web3"], skipped=[])
        self.advance(2)
        self.failureResultOf(result, CancelledError)


class LeaveTests(RolloutCase):
    def leave(self, name: str) -> None:
        self.cluster.leave(name)
        self.advance(3)

    def test_a_member_that_has_left_before_its_turn_is_skipped(self) -> None:
        command = self.deploy("web.*")
        self.leave("web2")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1", "web3"], skipped=["web2"])
        self.assertIn("txserf: skipping web2, which has left\n", command.errors)

    def test_a_member_that_is_still_leaving_is_skipped(self) -> None:
        wiretap = self.tap()
        command = self.deploy()
        wiretap.outdated["web3"] = {"Status": "leaving"}
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1", "web2"], skipped=["web3"])

    def test_the_rest_of_its_batch_is_asked_even_if_it_withdrew_its_tags_first(self) -> None:
        self.cluster.add("web4", {"role": "web"}).handle_query("deploy", lambda query: "ok")
        command = self.deploy(batch=2)
        self.cluster.restart("web3", {})
        self.advance(1)
        self.leave("web3")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1", "web2", "web4"], skipped=["web3"])

    def test_a_member_that_was_named_exactly_has_failed(self) -> None:
        command = self.deploy("web.*", "web2")
        self.leave("web2")
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=22), 3)
        self.assert_groups(command, succeeded=["web1"], failed=["web2"], not_asked=["web3"])

    def test_a_member_that_is_back_at_its_turn_is_asked(self) -> None:
        command = self.deploy()
        self.leave("web2")
        self.cluster.recover("web2")
        self.advance(3)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1", "web2", "web3"])

    def deploy_while_web2_returns(self, role: str) -> StartedCommand:
        command = self.deploy("alive")
        last_answer: Deferred[str] = Deferred()
        self.cluster.agents["web3"].handle_query("deploy", lambda query: last_answer)
        self.leave("web2")
        self.answer.callback("ok")
        self.advance(1)
        self.cluster.restart("web2", {"role": role})
        self.advance(3)
        last_answer.callback("ok")
        return command

    def freeze_our_agent_before_the_last_read(self) -> None:
        read = Serf.members

        def freeze_and_read(serf: Serf, **options):
            self.cluster.agents["n1"].pause()
            return read(serf, **options)

        self.patch(Serf, "members", freeze_and_read)

    def test_a_skipped_member_that_is_back_at_the_end_gives_exit_code_3(self) -> None:
        command = self.deploy_while_web2_returns("web")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_groups(command, succeeded=["web1", "web3"], skipped=["web2"])
        self.assertIn("skipped web2, which came back; repeat the query", command.errors)

    def test_it_is_noticed_if_the_last_read_of_the_members_takes_four_seconds(self) -> None:
        command = self.deploy_while_web2_returns("web")
        self.freeze_our_agent_before_the_last_read()
        self.advance(4)
        self.cluster.agents["n1"].resume()
        self.assertEqual(command.exit_code(within=1), 3)
        self.assertIn("skipped web2, which came back", command.errors)

    def test_the_exit_code_is_3_if_skipped_members_cannot_be_checked_at_the_end(self) -> None:
        command = self.deploy_while_web2_returns("web")
        self.freeze_our_agent_before_the_last_read()
        self.assertEqual(command.exit_code(within=8), 3)
        self.assert_groups(command, succeeded=["web1", "web3"], skipped=["web2"])
        self.assertIn("skipped web2, which had left, but could not check", command.errors)

    def test_an_agent_that_has_restarted_alone_cannot_check_them_either(self) -> None:
        self.hosts = [self.cluster.agents["n1"].endpoint()]
        command = self.deploy_while_web2_returns("web")
        self.freeze_our_agent_before_the_last_read()
        self.advance(1)
        self.cut_off("n1")
        self.cluster.restart("n1")
        self.assertEqual(command.exit_code(within=3), 3)
        self.assertIn("could not check who is back (the agent has not rejoined", command.errors)

    def test_the_last_read_may_fail_if_nobody_was_skipped(self) -> None:
        command = self.deploy(batch=3)
        self.answer.callback("ok")
        self.freeze_our_agent_before_the_last_read()
        self.assertEqual(command.exit_code(within=8), 0)
        self.assert_groups(command, succeeded=["web1", "web2", "web3"])

    def test_it_does_not_count_if_it_is_no_longer_selected(self) -> None:
        self.assertEqual(self.deploy_while_web2_returns("db").exit_code(within=1), 0)

    def test_it_also_counts_if_it_had_left_at_the_start(self) -> None:
        self.cluster.add("web4", {"role": "web"})
        self.advance(3)
        self.leave("web4")
        command = self.deploy()
        self.cluster.recover("web4")
        self.advance(3)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assertIn("skipped web4, which came back", command.errors)


class NewcomerTests(RolloutCase):
    def test_a_server_that_joins_or_is_undrained_is_listed_even_after_a_success(self) -> None:
        self.cluster.add("drained", {"role": "web", "drain": "yes"})
        command = self.deploy("drain!=yes")
        self.cluster.restart("drained", {"role": "web"})
        self.cluster.add("new", {"role": "web"})
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=2), 0)
        self.assert_groups(
            command, succeeded=["web1", "web2", "web3"], not_asked=["drained", "new"]
        )
        self.assertIn("txserf: not asked: drained, new\n", command.errors)

    def test_a_server_that_joins_during_the_last_batch_is_listed(self) -> None:
        command = self.deploy(batch=3)
        self.cluster.add("new", {"role": "web"})
        self.advance(1)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assertEqual(command.json["not_asked"], ["new"])

    def test_a_stopped_rollout_lists_only_the_newcomers_that_match_and_are_alive(self) -> None:
        command = self.deploy()
        for name, role in (("new", "web"), ("dead", "web"), ("db1", "db")):
            self.cluster.add(name, {"role": role})
        self.advance(1)
        self.cluster.fail("dead")
        self.advance(10)
        self.answer.callback("txserf-error: disk full")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_groups(command, failed=["web1"], not_asked=["web2", "web3", "new"])

    def test_a_newcomer_that_was_pruned_again_is_not_listed(self) -> None:
        command = self.deploy()
        last_answer: Deferred[str] = Deferred()
        self.cluster.agents["web3"].handle_query("deploy", lambda query: last_answer)
        self.cluster.add("new", {"role": "web"})
        self.answer.callback("ok")
        self.advance(1)
        self.cluster.fail("new")
        self.advance(10)
        self.run_command("force-leave", "new", "--prune", within=5)
        last_answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1", "web2", "web3"])

    def test_a_member_that_was_skipped_at_the_start_stays_only_in_that_group(self) -> None:
        self.cluster.add("web4", {"role": "web"})
        self.advance(3)
        self.cluster.fail("web4")
        self.advance(15)
        command = self.deploy("web[14]", "n2")
        self.cluster.recover("web4")
        self.cluster.restart("n2", {"role": "web"})
        self.advance(3)
        self.answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assert_groups(command, succeeded=["web1"], skipped=["web4", "n2"])

    def deploy_past_a_newcomer(self) -> StartedCommand:
        """Let a deploy through n1 see the server "new", and then wait for the answer of web2."""
        self.hosts = self.hosts[:1]
        command = self.deploy()
        self.cluster.add("new", {"role": "web"})
        self.cluster.agents["web2"].handle_query("deploy", None)
        self.advance(1)
        self.answer.callback("ok")
        self.advance(1)
        return command

    def test_the_summary_remembers_a_newcomer_after_the_loss_of_the_only_agent(self) -> None:
        command = self.deploy_past_a_newcomer()
        self.cluster.fail("n1")
        self.assertEqual(command.exit_code(within=3), 1)
        self.assert_groups(command, succeeded=["web1"], unknown=["web2"], not_asked=["web3", "new"])

    def test_the_summary_remembers_a_newcomer_that_a_restarted_agent_does_not_know(self) -> None:
        command = self.deploy_past_a_newcomer()
        self.cut_off("n1")
        self.cluster.restart("n1")
        self.assertEqual(command.exit_code(within=3), 1)
        self.assert_groups(command, succeeded=["web1"], unknown=["web2"], not_asked=["web3", "new"])

    def assert_newcomer_is_listed_after_its_false_failure(self, seconds: float) -> None:
        answer: Deferred[str] = Deferred()
        agent = self.cluster.add("web1", {"role": "web"})
        agent.handle_query("deploy", lambda query: answer)
        self.hosts = [agent.endpoint()]
        self.advance(3)
        command = self.start("query", "deploy", "role=web", "--batch=1", "--timeout=90", "-ojson")
        self.advance(1)
        self.cluster.add("new", {"role": "web"})
        for number in range(5):
            self.cluster.add(f"db{number}")
        self.advance(3)
        self.cluster.partition(["web1"])
        failure = self.start("wait", "1", "failed", "new", "--timeout=60")
        while not failure.has_ended:
            self.advance(0.5)
        self.assertEqual(failure.exit_code(within=seconds), 0)
        answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["web1"], not_asked=["new"])

    def test_a_newcomer_is_listed_if_our_agent_is_cut_off_and_has_failed_all_peers(self) -> None:
        self.assert_newcomer_is_listed_after_its_false_failure(seconds=30)

    def test_a_newcomer_is_listed_if_our_agent_is_cut_off_and_has_failed_only_some(self) -> None:
        self.assert_newcomer_is_listed_after_its_false_failure(seconds=0)
        self.assertGreater(len(self.run_command("members", "alive").lines), 1)

    def test_a_newcomer_is_listed_if_it_is_the_only_peer(self) -> None:
        answer: Deferred[str] = Deferred()
        self.cluster.agents["n1"].handle_query("deploy", lambda query: answer)
        self.hosts = self.hosts[:1]
        for name in ("n2", "n3"):
            self.cluster.leave(name)
            self.advance(3)
            self.run_command("force-leave", name, "--prune", within=5)
        command = self.start("query", "deploy", "n1", "n.*", "--batch=1", "--timeout=20", "-ojson")
        self.advance(1)
        self.cluster.add("new")
        self.advance(1)
        answer.callback("ok")
        self.assertEqual(command.exit_code(within=1), 0)
        self.assert_groups(command, succeeded=["n1"], not_asked=["new"])
