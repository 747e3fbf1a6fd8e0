"""``txserf members`` for shells, /etc/hosts, Ansible and Prometheus."""

from __future__ import annotations

import json
from typing import Any

from tests.cli.cli_case import CliCase, Running


def _text_of_ansible(value: dict[str, Any]) -> Any:
    """Return a text in angle brackets if Ansible is told to take it as it is."""
    return f"<{value['__ansible_unsafe']}>" if "__ansible_unsafe" in value else value


class OutputsTests(CliCase):
    def shown(self, output: str, *argv: str) -> Running:
        """Show the members, also if some are left out."""
        running = self.start("members", "-o", output, *argv)
        self.assertEqual(running.code(0.2), 0)
        return running

    def add(self, *names: str, **tags: str) -> None:
        for name in names:
            self.cluster.add(name, tags)
        self.advance(3)

    def test_names_that_could_steer_a_terminal_are_escaped(self) -> None:
        self.add("\x1b[2J")
        for output in ("text", "table", "jsonl", "json"):
            self.assertNotIn("\x1b", self.shown(output).output, output)

    def test_other_programs_get_the_living_unless_a_status_is_given(self) -> None:
        self.cluster.fail("n3")
        self.advance(10)
        self.assertEqual(self.shown("hosts").lines, ["127.0.0.1\tn1", "127.0.0.1\tn2"])
        self.assertEqual(self.shown("ansible").json["all"]["hosts"], ["n1", "n2"])
        self.assertEqual(len(self.shown("prometheus").json), 2)
        self.assertEqual(len(self.shown("hosts", "alive", "failed").lines), 3)
        self.assertEqual(len(self.shown("names").lines), 3)

    def test_names_are_words_that_a_shell_can_hand_to_a_program(self) -> None:
        names = ["*", "-oProxyCommand=x", "a b", "db;reboot", "db`reboot`", "x\ny", "ชื่อ"]
        self.add(*names)
        running = self.shown("names")
        self.assertEqual(running.lines, ["n1", "n2", "n3", "ชื่อ"])
        left_out = ", ".join(f"{name!r} (not a single word)" for name in names[:6])
        self.assertEqual(running.errors, f"txserf: left out: {left_out}\n")

    def test_a_name_that_would_add_a_line_to_the_hosts_is_left_out(self) -> None:
        self.add("x\n6.6.6.6 bank.example", "#x", "localhost")
        running = self.shown("hosts")
        self.assertEqual(len(running.lines), 3)
        self.assertEqual(running.errors.count("(not a host name)"), 2)
        self.assertIn("'localhost' (a reserved name)", running.errors)

    def test_ansible_gets_groups_and_variables_that_are_no_templates(self) -> None:
        self.add("web1", **{"the-role": "a.b c", "__ansible_type": "x", "_meta": "x"})
        self.add("all", "tag_role_db", "{{ x }}", role="db")
        found = self.shown("ansible", "--list").json
        self.assertEqual(found["all"]["hosts"], ["n1", "n2", "n3", "web1"])
        groups = ["status_alive", "tag__meta_x", "tag_the_role_a_b_c"]
        self.assertEqual(found["all"]["children"], groups)
        self.assertEqual(found["tag_the_role_a_b_c"]["hosts"], ["web1"])
        one = self.shown("ansible", "--host", "web1").json
        self.assertEqual(one, found["_meta"]["hostvars"]["web1"])
        self.assertEqual(
            json.loads(json.dumps(one), object_hook=_text_of_ansible),
            {
                "ansible_host": "<127.0.0.1>",
                "serf_address": "<127.0.0.1:7949>",
                "serf_status": "<alive>",
                "serf_tags": {"the-role": "<a.b c>", "_meta": "<x>"},
            },
        )
        self.assertEqual(self.shown("ansible", "--host", "nobody").json, {})

    def test_prometheus_gets_targets_with_the_port_that_was_asked_for(self) -> None:
        self.add("web1", **{"the-role": "web", "metrics": "9101"})
        self.add("web2", metrics="70000")
        self.assertEqual(self.shown("prometheus", "web1").json[0]["targets"], ["127.0.0.1:7949"])
        (entry,) = self.shown("prometheus", "--port-tag", "metrics").json
        labels = {"name": "web1", "status": "alive", "tag_the_role": "web", "tag_metrics": "9101"}
        labels = {f"__meta_serf_{name}": value for name, value in labels.items()}
        self.assertEqual(entry, {"targets": ["127.0.0.1:9101"], "labels": labels})
        found = self.shown(
            "prometheus", "n1", "web1", "--port-tag", "metrics", "--port", "9100"
        ).json
        self.assertEqual(
            [each["targets"] for each in found], [["127.0.0.1:9100"], ["127.0.0.1:9101"]]
        )

    def test_an_option_for_another_output_is_2(self) -> None:
        for words, output in (("--port 9100", "prometheus"), ("--host n1 -o json", "ansible")):
            running = self.start("members", *words.split())
            self.assertEqual(running.code(), 2)
            self.assertEqual(running.errors, f"txserf: {words.split()[0]} needs -o {output}\n")
