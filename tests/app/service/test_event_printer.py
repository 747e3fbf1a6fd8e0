"""Following a cluster: the lines that are written, and their order."""

from __future__ import annotations

from tests.helpers.fakes import user_event
from tests.helpers.serf_case import SerfCase
from txserf._app.formatting.records import as_text
from txserf._app.service.event_printer import EventPrinter


class EventPrinterTests(SerfCase):
    def test_members_come_first_then_events_and_gaps(self) -> None:
        lines: list[str] = []
        printer = EventPrinter(self.serf, lines.append, as_text)
        printer.startService()
        stream = self.accept_stream_and_poll()
        self.agent.reply(stream, user_event("deploy"))
        self.assertEqual(
            [line.split()[:2] for line in lines], [["member", "n1"], ["user", "deploy"]]
        )

        self.reconnect()
        self.accept_stream_and_poll()
        self.assertIn("gap of ", lines[-1])
        printer.stopService()
