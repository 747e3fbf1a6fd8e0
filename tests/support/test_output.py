"""Standard output and standard error that nobody reads."""

import os

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.agents import HANG_TIMEOUT, holds_in_time
from tests.helpers.log import Log
from txserf._support.output import BackgroundWriter


class OutputTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reader, writer = os.pipe()
        os.set_blocking(self.reader, False)
        self.stream = os.fdopen(writer, "w")
        self.addCleanup(self.stream.close)
        self.writer = BackgroundWriter(self.stream)
        self.received = b""

    def read_chunk(self) -> bool:
        try:
            self.received += os.read(self.reader, 1 << 20)
        except BlockingIOError:
            return False
        return True

    def test_lines_beyond_the_buffer_are_dropped_and_counted(self) -> None:
        log = Log(self)
        lines = [f"{number:099}\n" for number in range(20_000)]
        for line in lines:
            self.writer.write(line)
        self.assertTrue(holds_in_time(lambda: self.read_chunk() or bool(log.texts)))
        self.assertTrue(holds_in_time(lambda: not self.read_chunk() and bool(log.texts)))

        read = self.received.decode().splitlines(keepends=True)
        self.assertEqual(read, sorted(set(read)))
        self.assertGreater(len(read), 10_000)

        # There are several warnings if the pipe was read in between.
        warnings = [text.split(" ", 1) for text in log.texts]
        self.assertEqual(
            {text for _, text in warnings}, {"lines were left out, because nobody read the output"}
        )
        self.assertEqual(len(read) + sum(int(number) for number, _ in warnings), 20_000)

    def test_a_closed_pipe_fails_the_next_write(self) -> None:
        os.close(self.reader)
        self.writer.write("a\n")
        self.assertTrue(self.writer.wait_until_written(HANG_TIMEOUT))
        self.assertRaises(BrokenPipeError, self.writer.write, "b\n")

    @pytest.mark.linux
    def test_writing_resumes_after_a_full_disk(self) -> None:
        pipe = os.dup(self.stream.fileno())
        self.addCleanup(os.close, pipe)
        full = os.open("/dev/full", os.O_WRONLY)
        self.addCleanup(os.close, full)
        os.dup2(full, self.stream.fileno())
        self.writer.write("a\n")
        self.assertTrue(self.writer.wait_until_written(HANG_TIMEOUT))
        self.assertRaises(OSError, self.writer.write, "b\n")

        os.dup2(pipe, self.stream.fileno())
        self.writer.write("c\n")
        self.assertTrue(self.writer.wait_until_written(HANG_TIMEOUT))
        self.assertTrue(self.read_chunk())
        self.assertEqual(self.received, b"c\n")
