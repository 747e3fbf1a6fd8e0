"""A stream whose filter changes. For a while, the agent sends every event twice."""

from tests.helpers.fakes import user_event
from tests.helpers.serf_case import SerfCase
from txserf import Gap, UserEvent
from txserf._core.serf.durable_stream import DurableStream
from txserf._core.serf.serf import parts_of


class PinTests(SerfCase):
    def test_only_a_stream_that_pins_its_agent_keeps_the_serf_there(self) -> None:
        DurableStream(self.serf, print, pins_agent=False).follow("user")
        self.accept_stream()
        pinning = DurableStream(self.serf, print, pins_agent=True)
        pinning.follow("user")
        self.accept_stream()
        self.assertEqual(parts_of(self.serf).pinned_by, {pinning.current})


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

    def answer_requests(self) -> list[int]:
        """Answer all requests, and return the Seqs of the new streams."""
        streams = []
        while requests := self.agent.read_requests():
            for request in requests:
                self.agent.reply(request.seq, {} if request.command == "stats" else None)
                if request.command == "stream":
                    streams.append(request.seq)
        return streams

    def test_a_second_change_of_the_filter_gets_its_full_overlap(self) -> None:
        received: list[object] = []
        stream = DurableStream(self.serf, received.append, pins_agent=False)
        stream.follow("user:restart")
        self.answer_requests()
        stream.follow("user:deploy")
        (old,) = self.answer_requests()
        self.clock.advance(0.9)
        stream.follow("user")
        self.answer_requests()

        self.clock.advance(0.9)
        self.agent.reply(old, user_event())
        self.assertEqual(len(received), 1)

    def test_an_equal_event_after_a_gap_is_not_mistaken_for_a_copy(self) -> None:
        received: list[object] = []
        stream = DurableStream(self.serf, received.append, pins_agent=False)
        stream.follow("user:deploy")
        (old,) = self.answer_requests()
        stream.follow("user")
        self.answer_requests()
        self.agent.reply(old, user_event())

        # The agent restarts before it has sent the copy, and then uses the same LTime again.
        self.reconnect()
        _, new = self.answer_requests()
        self.clock.advance(1)
        self.agent.reply(new, user_event())
        self.assertEqual([type(item) for item in received], [UserEvent, Gap, UserEvent])
