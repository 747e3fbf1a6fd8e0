"""The agents of `twistd txserf`: host lists, endpoint strings, the key file."""

from __future__ import annotations

import os
from pathlib import Path
from unittest import mock

from twisted.internet.endpoints import TCP4ClientEndpoint, UNIXClientEndpoint
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.folders import new_folder
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.options_case import OptionsCase
from txserf._app.config import agents
from txserf._app.config.agents import MAX_KEY_SIZE, read_agents, read_key
from txserf._app.config.settings import ConfigError
from txserf._core.connection.hosts import Host


def parse_agents(text: str | None, key_file: str | None = None) -> tuple[Host, ...]:
    return read_agents(text, key_file)


def labels(text: str) -> list[str]:
    return [host.label for host in parse_agents(text)]


class EndpointTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(os, "environ", {"SERF_RPC_AUTH": "env"})

    def error_message(self, text: str) -> str:
        return str(self.assertRaises(ConfigError, parse_agents, text))

    def test_tls_without_pyopenssl_says_what_to_install(self) -> None:
        self.patch(agents, "find_spec", lambda name: None)
        self.assertIn("run: pip install 'twisted[tls]'", self.error_message("tls:db1:x"))

    def test_endpoint_strings_are_parsed(self) -> None:
        cases = (
            ("tcp:agent.example:7373", TCP4ClientEndpoint, "tcp:agent.example:7373"),
            ("TCP:host=agent.example:port=7373", TCP4ClientEndpoint, "tcp:agent.example:7373"),
            ("unix:/run/serf.sock", UNIXClientEndpoint, "unix:/run/serf.sock"),
        )
        for text, kind, label in cases:
            with case(text):
                (host,) = parse_agents(text)
                self.assertIsInstance(host.endpoint, kind)
                self.assertEqual(host.label, label)
                self.assertEqual(host.auth_key, "env")

    def test_the_label_of_a_tls_endpoint_omits_its_options(self) -> None:
        folder = new_folder(self)
        self.assertEqual(labels("tls:agent.example:7373"), ["tls:agent.example:7373"])
        self.assertEqual(
            labels(f"tls:agent.example:7373:trustRoots={folder}"), ["tls:agent.example:7373"]
        )
        self.assertEqual(labels(r"tls:agent.example:0:endpoint=unix\:/run/x"), ["tls:unix:/run/x"])

    def test_endpoints_and_hosts_keep_their_order(self) -> None:
        self.assertEqual(
            labels("a, unix:/run/serf.sock ,serf://b:1,tcp:c:2,[::1]:7374"),
            ["a:7373", "unix:/run/serf.sock", "b:1", "tcp:c:2", "[::1]:7374"],
        )

    def test_a_host_after_a_tls_endpoint_does_not_receive_the_key_as_plain_text(self) -> None:
        for text in ("tls:a:1,b:1", "TLS:a:1, b", "c,tls:a:1,serf://b?AuthKey=s3cret"):
            with case(text):
                message = self.error_message(text)
                self.assertRegex(message, "repeat tls: and its options; .* write tcp:HOST:PORT")
                self.assertNotIn("s3cret", message)

    def test_a_list_may_mix_agents_with_and_without_tls_on_purpose(self) -> None:
        entries = ["a:1", "tls:b:1", "tls:c:1", "tcp:d:1", "e:1"]
        self.assertEqual(labels(",".join(entries)), entries)

    def test_a_backslash_escapes_a_comma(self) -> None:
        self.assertEqual(labels(r"unix:/run/a\,b\,c,d"), ["unix:/run/a,b,c", "d:7373"])
        self.assertEqual(labels(r"unix:/run/a\\,d"), ["unix:/run/a\\", "d:7373"])

    def test_a_host_may_be_named_like_an_endpoint_type(self) -> None:
        self.assertEqual(labels("tls:7373,unix:1,tcp"), ["tls:7373", "unix:1", "tcp:7373"])
        self.assertEqual(
            [host.endpoint for host in parse_agents("tls:7373,unix:1,tcp")], [None] * 3
        )

    def test_an_invalid_endpoint_is_redacted_in_the_error(self) -> None:
        cases = (
            ("tcp:db1.example:s3cret", "'tcp:db1.example***'"),
            ("tcp:db1.example:7373:AuthKey=s3cret", "'tcp:db1.example***'"),
            ("tls:s3cret@db1.example:7373:x", "'tls:***'"),
            ("tcp:s3cret", "'tcp:***'"),
            ("unix:/run/serf.sock:AuthKey=s3cret", "'unix:***'"),
        )
        for text, redacted in cases:
            with case(text):
                message = self.error_message(f"a,{text}")
                self.assertIn(f"--agent: {redacted} is not a client endpoint: ", message)
                self.assertNotIn("s3cret", message)

    def test_an_rpc_key_in_an_endpoint_is_refused_and_not_shown(self) -> None:
        rule = "an endpoint needs ':' before each option, and cannot contain an RPC key"
        advice = "use --auth-key-file or $SERF_RPC_AUTH"
        for text in (
            "unix:path=/s?AuthKey=s3cret",
            "unix:path=/s&authkey=s3cret",
            r"unix:/s?AuthKey\=s3cret",
            "tls:db1.example:7373?AuthKey=s3cret",
            r"tls:db1:1:endpoint=unix\:path\=/s?AuthKey\\\=s3cret",
            r"tls:db1:1:endpoint=tcp\:s3cret@db1\:1",
            "tcp:port=7373:host=s3cret@db1.example",
            "tcp:s3cret@db1.example:7373",
        ):
            with case(text):
                message = self.error_message(text)
                self.assertEqual(message, f"--agent: {rule}; for a key, {advice}")

    def test_an_option_after_a_question_mark_gets_the_right_separator(self) -> None:
        message = self.error_message("tls:db1.example:7374?trustRoots=/etc/certs")
        self.assertIn("needs ':' before each option", message)

    def test_the_path_of_a_socket_may_contain_an_at_sign(self) -> None:
        self.assertEqual(labels("unix:/run/serf@lan.sock"), ["unix:/run/serf@lan.sock"])

    def test_an_unset_variable_as_the_host_does_not_mean_this_machine(self) -> None:
        for text in (":7373", "tcp::7373", "tcp:port=7373:host="):
            self.assertIn("no host before its port", self.error_message(text), text)

    def test_ssl_is_refused_because_it_checks_no_certificate(self) -> None:
        self.assertIn("write tls:", self.error_message("ssl:db1:7373"))

    def test_an_empty_or_relative_folder_does_not_trust_the_working_directory(self) -> None:
        for text in ("tls:db1:7373:trustRoots=", "tls:db1:7373:trustRoots=ca:timeout=3"):
            self.assertIn("needs the absolute path", self.error_message(text), text)

    def test_a_missing_certificate_is_named(self) -> None:
        message = self.error_message("tls:db1:7373:certificate=/no/such.pem")
        self.assertIn("No such file or directory: /no/such.pem", message)
        message = self.error_message("tls:db1:7373:trustRoots=/no/such")
        self.assertIn("No such file or directory: /no/such", message)

    def test_the_rest_of_a_key_with_a_comma_is_not_shown(self) -> None:
        self.assertNotIn("cret", self.error_message("serf://a?AuthKey=s3,cret x"))

    def test_an_invalid_environment_variable_is_named(self) -> None:
        self.patch(os, "environ", {"SERF_RPC_ADDR": "https://a?AuthKey=s3cret"})
        message = str(self.assertRaises(ConfigError, parse_agents, None))
        self.assertTrue(message.startswith("$SERF_RPC_ADDR: 'https://a***' is not a host"), message)
        self.assertNotIn("s3cret", message)


class KeyFileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = new_folder(self)

    def write_file(self, data: bytes, mode: int = 0o600) -> Path:
        path = self.folder / "a key"
        path.unlink(missing_ok=True)
        path.write_bytes(data)
        path.chmod(mode)
        return path

    def error_message(self, path: Path) -> str:
        message = str(self.assertRaises(ConfigError, read_key, path))
        self.assertNotIn("s3cret", message)
        return message

    def test_the_key_is_the_only_line(self) -> None:
        cases = (
            (b"s3cret", "s3cret"),
            (b"s3cret\n", "s3cret"),
            (b"s3cret\r\n", "s3cret"),
            (b" s3 cret ,%&\n", " s3 cret ,%&"),
            (b"\xc3\xa9\xff", "\xe9\udcff"),
        )
        for data, key in cases:
            for mode in (0o600, 0o400):
                with case(data, oct(mode)):
                    self.assertEqual(read_key(self.write_file(data, mode)), key)

    def test_a_world_readable_file_logs_a_warning(self) -> None:
        log = Log(self)
        path = self.write_file(b"s3cret", 0o644)
        self.assertEqual(read_key(path, "http-token-file"), "s3cret")
        self.assertEqual(
            log.texts,
            [
                f"--http-token-file {path} can be opened by other users (mode 0644); "
                f"run: chmod 600 {path}"
            ],
        )
        self.assertNotIn("s3cret", log.everything)

    def test_a_file_owned_by_root_may_be_group_readable(self) -> None:
        """Secrets of Docker and Kubernetes and credentials of systemd are mounted in this way."""
        log = Log(self)
        cases = (
            (0, 0o400, False),
            (0, 0o440, False),
            (0, 0o460, True),
            (0, 0o444, True),
            (1000, 0o400, False),
            (1000, 0o440, True),
        )
        for owner, mode, warns in cases:
            with case(owner, oct(mode)):
                path = self.write_file(b"s3cret", mode)
                status = mock.Mock(st_uid=owner, st_mode=path.stat().st_mode)
                with mock.patch.object(Path, "stat", return_value=status):
                    self.assertEqual(read_key(path), "s3cret")
                self.assertEqual(len(log.texts), warns)
                log.events.clear()

    def test_invalid_content_is_rejected(self) -> None:
        self.assertIn("is empty", self.error_message(self.write_file(b"")))
        self.assertIn("is empty", self.error_message(self.write_file(b"\n")))
        self.assertIn(
            "more than one line", self.error_message(self.write_file(b"s3cret\ns3cret\n"))
        )
        self.assertIn(
            "larger than 65536 bytes", self.error_message(self.write_file(b"s3cret" * MAX_KEY_SIZE))
        )

    def test_only_a_regular_file_is_accepted(self) -> None:
        self.assertIn("cannot read --auth-key-file", self.error_message(self.folder / "nowhere"))
        self.assertIn("not a regular file", self.error_message(self.folder))
        os.mkfifo(self.folder / "fifo", 0o600)
        self.assertIn("not a regular file", self.error_message(self.folder / "fifo"))
        self.assertIn("null", self.error_message(Path("a\0b")))

    def test_the_key_applies_to_hosts_without_their_own(self) -> None:
        self.patch(os, "environ", {"SERF_RPC_AUTH": "env"})
        path = str(self.write_file(b"file\n"))
        hosts = parse_agents("a,serf://b?AuthKey=own,unix:/run/x", path)
        self.assertEqual([host.auth_key for host in hosts], ["file", "own", "file"])
        self.assertEqual([host.auth_key for host in parse_agents(None, path)], ["file"])
        self.assertEqual(os.environ["SERF_RPC_AUTH"], "env")


class OptionTests(OptionsCase):
    def test_a_reload_finds_the_key_file_after_a_chdir(self) -> None:
        key = self.folder / "key"
        key.touch(0o600)
        key.write_text("one")
        options = self.load_options(
            "--config", self.write_file('auth-key-file = "key"\nagent = "tcp:h:1"')
        )
        self.assertEqual(
            [(host.label, host.auth_key) for host in options.config.hosts], [("tcp:h:1", "one")]
        )

        key.write_text("two")
        os.chdir("/")
        options.config = options.loader.reload(options.config)
        self.assertEqual([host.auth_key for host in options.config.hosts], ["two"])
