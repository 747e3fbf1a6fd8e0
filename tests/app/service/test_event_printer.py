"""Following a cluster: the lines that are written, and their order."""

import math

from tests.helpers.fakes import MEMBER, user_event
from tests.helpers.serf_case import SerfCase
from txserf._app.formatting.records import as_text
from txserf._app.service.event_printer import EventPrinter


class EventPrinterTests(SerfCase):
    heartbeat = math.inf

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

    def test_a_member_that_a_restarted_agent_has_forgotten_fails_but_is_not_reaped(self) -> None:
        lines: list[str] = []
        printer = EventPrinter(self.serf, lines.append, as_text)
        printer.startService()
        self.accept_stream_and_poll()
        self.clock.advance(1)
        self.send_members(MEMBER, {**MEMBER, "Name": "n2"})

        self.reconnect()
        self.accept_stream_and_poll()
        for _ in range(61):
            self.clock.advance(1)
            self.send_members(MEMBER)
        kinds = [line.split()[0] for line in lines if "n2" in line]
        self.assertEqual(kinds, ["member-join", "member-failed"])
        printer.stopService()
