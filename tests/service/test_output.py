"""Standard output and standard error that nobody reads."""

from __future__ import annotations

import os

from twisted.trial.unittest import SynchronousTestCase

from tests.agents import holds_in_time
from tests.fakes import Log
from txserf.service.output import BackgroundWriter


class OutputTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reader, writer = os.pipe()
        os.set_blocking(self.reader, False)
        self.stream = os.fdopen(writer, "w")
        self.addCleanup(self.stream.close)
        self.output = BackgroundWriter(self.stream)
        self.read = b""

    def reads(self) -> bool:
        try:
            self.read += os.read(self.reader, 1 << 20)
        except BlockingIOError:
            return False
        return True

    def test_lines_that_nobody_reads_wait_up_to_a_limit_and_the_log_counts_the_others(self) -> None:
        log = Log(self)
        lines = [f"{number:099}\n" for number in range(20_000)]
        for line in lines:
            self.output.write(line)
        self.assertTrue(holds_in_time(lambda: self.reads() or bool(log.texts)))
        self.assertTrue(holds_in_time(lambda: not self.reads() and bool(log.texts)))
        read = self.read.decode().splitlines(keepends=True)
        self.assertEqual(read, sorted(set(read)))
        self.assertGreater(len(read), 10_000)
        said = [
            text.split(" ", 1) for text in log.texts
        ]  # more than once, if the pipe was read in between
        self.assertEqual(
            {text for _, text in said}, {"lines were left out, because nobody read the output"}
        )
        self.assertEqual(len(read) + sum(int(number) for number, _ in said), 20_000)

    def test_a_reader_that_is_gone_is_an_error_at_the_next_line(self) -> None:
        os.close(self.reader)
        self.output.write("a\n")
        self.assertTrue(self.output.wait_until_written(20.0))
        self.assertRaises(BrokenPipeError, self.output.write, "b\n")

    def test_a_disk_that_was_full_for_a_while_gets_later_lines(self) -> None:
        room = os.dup(self.stream.fileno())
        self.addCleanup(os.close, room)
        full = os.open("/dev/full", os.O_WRONLY)
        self.addCleanup(os.close, full)
        os.dup2(full, self.stream.fileno())
        self.output.write("a\n")
        self.assertTrue(self.output.wait_until_written(20.0))
        self.assertRaises(OSError, self.output.write, "b\n")
        os.dup2(room, self.stream.fileno())
        self.output.write("c\n")
        self.assertTrue(self.output.wait_until_written(20.0))
        self.assertTrue(self.reads())
        self.assertEqual(self.read, b"c\n")
