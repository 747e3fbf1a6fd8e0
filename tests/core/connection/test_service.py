"""`FactoryService` starts and stops a factory, and starts it again after it has given up."""

from twisted.internet.defer import Deferred

from tests.core.connection.factory_case import FactoryCase
from tests.helpers.fakes import user_event
from tests.helpers.log import Log
from txserf import FactoryService, InvalidRequest, SerfClientFactory


class FactoryServiceTests(FactoryCase):
    def setUp(self) -> None:
        super().setUp()
        self.factory = self.make_factory([self.a], auth_key="s3cret")
        self.service = FactoryService(self.factory)

    def test_stopping_waits_for_the_end_of_the_connection_and_leaves_no_timer(self) -> None:
        self.service.startService()
        self.service.startService()
        agent = self.a.accept_and_handshake()
        stopped = self.service.stopService()
        self.assertNoResult(stopped)

        agent.finish_closing()
        self.successResultOf(stopped)
        self.assertFalse(self.service.running)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_factory_that_has_given_up_is_started_every_ten_seconds(self) -> None:
        self.service.startService()
        for _ in range(2):
            self.refuse_key(self.a)
            self.clock.advance(9)
            self.assertEqual(self.a.waiting, 0)
            self.clock.advance(1)

        self.a.accept_and_handshake()
        self.assertIsNotNone(self.factory.open_connection)

    def test_only_a_start_after_giving_up_is_logged(self) -> None:
        log = Log(self)
        self.service.startService()
        self.refuse_key(self.a)
        self.clock.advance(10)
        self.a.accept_and_handshake()
        self.clock.advance(10)
        self.assertEqual(log.texts[1:], ["starting SerfClientFactory again", "connected to a"])

    def test_no_start_is_logged_while_the_factory_is_still_trying(self) -> None:
        log = Log(self)
        self.service.startService()
        self.clock.advance(10)
        self.assertNotIn("starting SerfClientFactory again", log.texts)

    def test_stopping_warns_about_every_stream_whose_records_it_discards(self) -> None:
        self.service.startService()
        agent = self.a.accept_and_handshake()
        protocol = self.successResultOf(self.factory.when_connected())
        for name, count in [("deploy", 3), ("restart", 1)]:
            protocol.stream(f"user:{name}", on_record=lambda _: Deferred())
            seq = agent.expect_request("stream").seq
            agent.reply(seq)
            for _ in range(count):
                agent.reply(seq, user_event(name))

        log = Log(self)
        self.service.stopService()
        self.assertEqual(
            log.texts,
            ["closing discards the records of stream('user:deploy') that wait for on_record(): 2"],
        )

    def test_a_stopped_service_can_be_started_again(self) -> None:
        self.service.startService()
        self.successResultOf(self.service.stopService())
        self.service.startService()
        self.refuse_key(self.a)
        self.clock.advance(10)
        self.assertEqual(self.a.waiting, 1)

    def test_a_factory_that_the_program_has_stopped_stays_stopped(self) -> None:
        self.service.startService()
        self.factory.disconnect()
        self.clock.advance(10)
        self.assertEqual(self.a.attempts, 1)

    def test_a_factory_with_max_retries_may_give_up(self) -> None:
        self.factory.maxRetries = 0
        self.service.startService()
        self.a.refuse()
        self.clock.advance(10)
        self.assertEqual(self.a.attempts, 1)

    def test_the_class_of_a_factory_is_refused(self) -> None:
        error = self.assertRaises(InvalidRequest, FactoryService, SerfClientFactory)
        self.assertIn("needs an instance", str(error))
