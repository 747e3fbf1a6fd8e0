"""A log stream delivers every line once, also after a loss."""

from __future__ import annotations

from typing import Any

from tests.fakes import Log, reply
from tests.serf.serf_case import SerfCase
from txserf.errors import RpcError
from txserf.serf.logs import LogStream


class LogCase(SerfCase):
    """
    A test with log streams.

    :ivar seq: the Seq of the latest monitor.
    """

    seq: int

    def agree(self) -> None:
        """Answer the request for a monitor, and the round trip after it."""
        asked = [one for one in self.agent.read_requests() if one.command == "monitor"][-1]
        self.seq = asked.seq
        self.agent.reply(self.seq)
        self.agent.reply(self.expect_request("stop").seq)

    def monitor(self, level: str = "INFO", **options: Any) -> LogStream:
        stream = self.serf.monitor(level, **options)
        self.agree()
        return stream

    def write(self, *texts: str, level: str = "INFO") -> None:
        lines = [{"Log": f"2026/11/24 00:47:08 [{level}] agent: {text}"} for text in texts]
        self.agent.send(*(reply(self.seq, line) for line in lines))

    def opened_again(self) -> None:
        """Lose the connection, and have the monitor opened again by the next one."""
        self.clock.advance(1)
        self.reconnect()
        self.agree()

    def texts(self, stream: LogStream) -> list[str]:
        """Return the texts of the lines that wait to be read."""
        return [line.text for line in self.read_buffered(stream, len(stream._items))]


class ReplayTests(LogCase):
    """An agent first sends its last 512 lines, also when a monitor is opened again."""

    def test_of_the_lines_that_are_replayed_only_the_new_ones_come(self) -> None:
        for written, replayed, expected in (
            ("abbc", "bbcxd", "abbcxd"),
            ("aa", "aaa", "aaa"),
            ("abc", "ca", "abca"),  # a replay is in order: this is another "a"
            ("ab", "xb", "abxb"),  # another agent's
        ):
            stream = self.monitor()
            self.write(*written)
            self.opened_again()
            self.write(*replayed)
            self.assertEqual(self.texts(stream), list(expected))
            stream.stop()
            self.agent.reply(self.expect_request("stop").seq)

    def test_a_loss_within_a_replay_makes_nothing_come_twice(self) -> None:
        stream = self.monitor()
        self.write(*"abcd")
        self.opened_again()
        self.write(*"ab")
        self.opened_again()
        self.write(*"abcde")
        self.assertEqual(self.texts(stream), list("abcde"))


class LineTests(LogCase):
    def test_a_record_that_is_no_line_is_left_out(self) -> None:
        log = Log(self)
        stream = self.monitor()
        self.agent.reply(self.seq, {"Log": 1})
        self.write("a")
        self.assertEqual((self.texts(stream), stream.unreadable), (["a"], 1))
        why = "skipped a record that cannot be read: Expected `str`, got `int` - at `$.body.Log`"
        self.assertEqual(log.texts, [f"<LogStream: INFO>: {why}"])

    def test_a_second_one_is_refused_until_the_first_is_stopped(self) -> None:
        first, second = self.monitor(), self.serf.monitor()
        waiting = second.when_active()
        self.agent.reply(self.expect_request("monitor").seq, error="Monitor already exists")
        self.assertEqual(
            self.failureResultOf(waiting, RpcError).value.message, "Monitor already exists"
        )
        first.stop()
        self.agent.reply(self.expect_request("stop").seq)
        again = self.monitor()
        self.write("a")
        self.assertEqual(self.texts(again), ["a"])
