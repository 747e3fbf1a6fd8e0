"""A log stream delivers every line once, also after a loss."""

from typing import Any

from tests.helpers.fakes import reply
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.serf_case import SerfCase
from txserf._core.serf.logs import LogStream
from txserf.errors import RpcError


class LogCase(SerfCase):
    """
    A test with log streams.

    :ivar seq: the Seq of the latest monitor.
    """

    seq: int

    def accept_monitor(self) -> None:
        """Answer the request for a monitor, and the round trip after it."""
        requests = self.agent.read_requests()
        monitors = [request for request in requests if request.command == "monitor"]
        self.seq = monitors[-1].seq
        self.agent.reply(self.seq)
        self.agent.reply(self.expect_request("stop").seq)

    def open_monitor(self, level: str = "INFO", **options: Any) -> LogStream:
        stream = self.serf.monitor(level, **options)
        self.accept_monitor()
        return stream

    def send_lines(self, *texts: str, level: str = "INFO") -> None:
        lines = [{"Log": f"2026/11/24 00:47:08 [{level}] agent: {text}"} for text in texts]
        self.agent.send(*(reply(self.seq, line) for line in lines))

    def reopen_monitor(self) -> None:
        """Lose the connection, and accept the monitor on the next one."""
        self.clock.advance(1)
        self.reconnect()
        self.accept_monitor()

    def read_texts(self, stream: LogStream) -> list[str]:
        """Return the texts of the lines that wait to be read."""
        return [line.text for line in self.read_buffered(stream, len(stream._items))]


class SizeTests(LogCase):
    def test_a_line_of_more_than_16_kib_is_skipped(self) -> None:
        stream = self.open_monitor()
        self.send_lines("x" * 16384, "short")
        self.assertEqual(self.read_texts(stream), ["short"])
        self.assertEqual(stream.unreadable, 1)


class ReplayTests(LogCase):
    """An agent first sends its last 512 lines, also when a monitor is opened again."""

    def test_replayed_lines_are_not_delivered_again(self) -> None:
        for written, replayed, expected in (
            ("abbc", "bbcxd", "abbcxd"),
            ("aa", "aaa", "aaa"),
            ("abc", "ca", "abca"),  # a replay is in order: this is another "a"
            ("ab", "xb", "abxb"),  # the log of another agent
        ):
            with case(written, replayed):
                stream = self.open_monitor()
                self.send_lines(*written)
                self.reopen_monitor()
                self.send_lines(*replayed)
                self.assertEqual(self.read_texts(stream), list(expected))
                stream.stop()
                self.agent.reply(self.expect_request("stop").seq)

    def test_a_loss_during_a_replay_causes_no_duplicates(self) -> None:
        stream = self.open_monitor()
        self.send_lines(*"abcd")
        self.reopen_monitor()
        self.send_lines(*"ab")
        self.reopen_monitor()
        self.send_lines(*"abcde")
        self.assertEqual(self.read_texts(stream), list("abcde"))


class LineTests(LogCase):
    def test_an_unreadable_record_is_skipped(self) -> None:
        log = Log(self)
        stream = self.open_monitor()
        self.agent.reply(self.seq, {"Log": 1})
        self.send_lines("a")
        self.assertEqual(self.read_texts(stream), ["a"])
        self.assertEqual(stream.unreadable, 1)

        message = (
            "skipped a record that cannot be read: Expected `str`, got `int` - at `$.body.Log`"
        )
        self.assertEqual(log.texts, [f"<LogStream: INFO>: {message}"])

    def test_a_second_monitor_is_refused_until_the_first_is_stopped(self) -> None:
        first = self.open_monitor()
        second = self.serf.monitor()
        waiting = second.when_active()
        self.agent.reply(self.expect_request("monitor").seq, error="Monitor already exists")
        error = self.failureResultOf(waiting, RpcError).value
        self.assertEqual(error.message, "Monitor already exists")

        first.stop()
        self.agent.reply(self.expect_request("stop").seq)
        again = self.open_monitor()
        self.send_lines("a")
        self.assertEqual(self.read_texts(again), ["a"])
