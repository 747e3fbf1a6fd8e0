"""A stream whose filter changes. For a while, the agent sends every event twice."""

from __future__ import annotations

from tests.fakes import user_event
from tests.serf.serf_case import SerfCase
from txserf._core.serf.durable_stream import DurableStream


class OverlapTests(SerfCase):
    def test_each_copy_of_an_event_is_skipped_only_once(self) -> None:
        received: list[object] = []
        stream = DurableStream(self.serf, received.append, pins_agent=False)
        stream.follow("user:deploy")
        old = self.accept_stream()
        stream.follow("user")
        new = self.accept_stream()

        # Two nodes send equal events. The second one reaches only the new stream in time.
        for seq in (old, new, new):
            self.agent.reply(seq, user_event())
        self.assertEqual(len(received), 2)
