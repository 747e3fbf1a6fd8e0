"""``txserf keys`` on an encrypted cluster."""

from __future__ import annotations

import base64

from tests.cli.cli_case import CliCase
from txserf.embedded import EmbeddedCluster


class KeysTests(CliCase):
    old_key = base64.b64encode(b"\x01" * 32).decode()
    new_key = base64.b64encode(b"\x02" * 32).decode()

    def setUp(self) -> None:
        super().setUp()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1, encrypt_key=self.old_key)
        self.hosts = self.cluster.endpoints()

    def test_keys_are_listed_with_their_number_of_nodes(self) -> None:
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.old_key}  2/2"])
        result = self.run_command("keys", "list", "-o", "json", after=5).json
        self.assertEqual(result, {"keys": {self.old_key: 2}, "nodes": 2})

    def test_a_key_can_be_rotated(self) -> None:
        for action, key in (
            ("install", self.new_key),
            ("use", self.new_key),
            ("remove", self.old_key),
        ):
            command = self.run_command("keys", action, key, after=5)
            self.assertEqual(command.lines, [f"{action}: done on 2 of 2 nodes"])
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.new_key}  2/2"])

    def test_a_failure_on_all_nodes_is_reported_once_without_the_key(self) -> None:
        command = self.start("keys", "remove", self.old_key)
        self.assertEqual(command.exit_code(5), 1)
        reason = "2/2 nodes reported failure; all 2 nodes: Removing the primary key is not allowed"
        self.assertEqual(command.errors, f"txserf: remove-key: {reason}\n")

    def test_a_missing_or_unexpected_key_is_a_usage_error(self) -> None:
        self.assertEqual(self.start("keys", "install").exit_code(0.2), 2)
        self.assertEqual(self.start("keys", "list", self.old_key).exit_code(0.2), 2)

    def test_a_dash_reads_the_key_from_stdin(self) -> None:
        self.cluster = EmbeddedCluster(self.clock, encrypt_key=self.old_key)
        self.hosts = self.cluster.endpoints()
        self.set_stdin(self.old_key.encode() + b"\n")
        command = self.run_command("keys", "install", "-", after=5)
        self.assertEqual(command.lines, ["install: done on 1 of 1 nodes"])
