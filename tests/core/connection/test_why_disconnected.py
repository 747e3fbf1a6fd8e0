"""A program can learn why a factory has no connection."""

from collections.abc import Callable
from unittest import mock

from twisted.internet import error as network
from twisted.internet.defer import CancelledError, gatherResults

from tests.core.connection.factory_case import FactoryCase
from tests.helpers.fakes import KEYS, FakeAgent
from tests.helpers.loop_cases import case
from txserf import RequestTimeout, SerfClientFactory, SerfProtocol

SETUP_FAILED = "not connected: cannot connect to a: Printer.connectionReady() raised"


class ConnectingTests(FactoryCase):
    def test_the_reason_follows_the_attempts_until_a_connection_is_ready(self) -> None:
        factory = self.make_factory()
        self.assertEqual(factory.why_disconnected, "not connected")

        factory.start()
        self.a.refuse()
        self.assertEqual(
            factory.why_disconnected,
            "not connected: cannot connect to a: connection refused; "
            "is 'serf agent' running there?; still connecting to b",
        )
        self.b.accept_and_handshake()
        self.assertIsNone(factory.why_disconnected)

    def test_after_a_disconnect_an_earlier_failure_is_not_the_reason(self) -> None:
        factory = self.start_factory()
        self.a.refuse()
        agent = self.b.accept_and_handshake()
        factory.disconnect()
        agent.finish_closing()
        self.assertEqual(factory.why_disconnected, "not connected")

    def test_a_refused_key_is_reported_also_if_an_endpoint_has_connected(self) -> None:
        for connect in (SerfClientFactory.start, self.a.connect):
            with case(connect):
                factory = self.make_factory([self.a], auth_key="s3cret")
                connect(factory)
                self.refuse_key(self.a)
                self.assertIn("refused the RPC key", str(factory.why_disconnected))


class TimeoutTests(FactoryCase):
    def test_a_wait_with_a_timeout_fails_with_the_reason_and_other_waits_continue(self) -> None:
        factory = self.start_factory([self.a])
        limited, unlimited = factory.when_connected(timeout=2), factory.when_connected()
        self.a.refuse()
        self.clock.advance(1.5)
        self.assertNoResult(limited)
        self.clock.advance(0.5)
        self.assertIn("a: connection refused", str(self.error_of(limited, RequestTimeout)))

        self.a.accept_and_handshake()
        self.assertIs(self.successResultOf(unlimited), factory.open_connection)

    def test_a_cancelled_wait_is_not_a_timeout_and_leaves_no_timer(self) -> None:
        waiting = self.make_factory().when_connected(timeout=2)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class HookTests(FactoryCase):
    def test_the_reason_of_an_abort_keeps_its_type_and_names_the_cause(self) -> None:
        for error_type in (network.ConnectionAborted, network.ConnectionLost):  # TCP and TLS
            with case(error_type):
                hook = mock.Mock()
                factory = self.start_factory([self.a], auth_key="s3cret")
                self.patch(factory, "clientConnectionLost", hook)
                agent = self.a.accept()
                agent.answer_handshake("Invalid authentication token")
                agent.lose(error_type())

                _, reason = hook.call_args.args
                self.assertIs(reason.type, error_type)
                self.assertIn("a refused the RPC key", reason.getErrorMessage())

    def test_an_error_in_the_hook_for_a_failed_attempt_is_logged_immediately(self) -> None:
        factory = self.start_factory()
        self.patch(factory, "clientConnectionFailed", mock.Mock(side_effect=ZeroDivisionError))
        self.a.refuse()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)


class SetupTests(FactoryCase):
    def begin_setup(self, hook: Callable[[SerfProtocol], object]) -> FakeAgent:
        self.factory = self.start_factory([self.a])
        self.factory.protocol = type("Printer", (SerfProtocol,), {"connectionReady": hook})
        return self.a.accept_and_handshake()

    def assert_raised(self, agent: FakeAgent, error: str) -> None:
        agent.finish_closing()
        self.flushLoggedErrors()
        self.assertEqual(self.factory.why_disconnected, f"{SETUP_FAILED} {error}")

    def test_a_refused_command_is_reported_with_the_message_of_the_agent(self) -> None:
        def subscribe(protocol: SerfProtocol) -> object:
            return protocol.stream("users", on_record=print)

        def gather(protocol: SerfProtocol) -> object:
            return gatherResults([protocol.stream("users", on_record=print)], consumeErrors=True)

        for hook in (subscribe, gather):
            with case(hook):
                agent = self.begin_setup(hook)
                agent.reply(agent.expect_request("stream").seq, error="Invalid event filter")
                self.assert_raised(agent, "RpcError (stream: Invalid event filter)")

    def test_the_message_is_escaped_and_omits_keys_and_the_texts_of_other_nodes(self) -> None:
        agent = self.begin_setup(lambda protocol: protocol.use_key("secret=="))
        agent.reply(agent.expect_request("use-key").seq, KEYS, error="\x1b\nbad secret==")
        self.assert_raised(agent, r"KeyringError (use-key: \x1b bad ***)")

    def test_a_refused_join_does_not_ask_whether_our_own_agent_is_running(self) -> None:
        agent = self.begin_setup(lambda protocol: protocol.join(["n2"]))
        agent.reply(agent.expect_request("join").seq, {"Num": 0}, error="connection refused")
        self.assert_raised(agent, "JoinError (join: connection refused)")

    def test_the_text_of_another_error_is_omitted(self) -> None:
        agent = self.begin_setup(lambda protocol: int("s3cret"))
        self.assert_raised(agent, "ValueError")
