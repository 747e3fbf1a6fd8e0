"""The logger escapes control characters."""

from __future__ import annotations

import io
import json
from typing import Any

import pytest
from twisted.logger import LogEvent, LogLevel, LogPublisher, eventAsJSON, textFileLogObserver
from twisted.trial.unittest import SynchronousTestCase

from txserf._support.log import Logger, write_to_logging

NAME = "evil\x1b[2J\r\x9b\u202e\udcff"
ESCAPED = r"evil\x1b[2J\r\x9b\u202e\udcff"


class HostileRepr:
    def __repr__(self) -> str:
        return NAME


class LoggerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.output = io.StringIO()
        self.events: list[LogEvent] = []
        observers: list[Any] = [textFileLogObserver(self.output), self.events.append]
        self.log = Logger(namespace="test", observer=LogPublisher(*observers))

    def test_texts_errors_and_other_objects_are_escaped(self) -> None:
        for value in (NAME, ValueError(NAME), HostileRepr()):
            self.log.info("{value}", value=value)
        self.assertEqual(self.output.getvalue().count(ESCAPED), 3)

    def test_a_name_cannot_add_a_line(self) -> None:
        self.log.info("{name} took {seconds:.1f} s", name="a\nb", seconds=2)
        self.assertIn(r"a\nb took 2.0 s", self.output.getvalue())

    def test_a_traceback_is_escaped_and_keeps_its_exception(self) -> None:
        error = ValueError(NAME)
        try:
            raise error
        except ValueError:
            self.log.failure("failed")
        self.assertIn(f"ValueError: {ESCAPED}\n", self.output.getvalue())
        self.assertIn("raise error\n", self.output.getvalue())

        (event,) = self.events
        self.assertIs(event["log_failure"].value, error)
        self.assertIn("log_failure", json.loads(eventAsJSON(event)))


def test_a_record_that_is_written_late_has_the_time_of_its_event(
    caplog: pytest.LogCaptureFixture,
) -> None:
    write_to_logging({"log_namespace": "txserf", "log_level": LogLevel.error, "log_time": 7.25})
    (record,) = caplog.records
    assert (record.created, record.msecs) == (7.25, 250)
