"""A factory reports invalid settings, also if they are not arguments."""

import math
from dataclasses import dataclass
from typing import Any

from twisted.logger import LogLevel, formatEvent

from tests.core.connection.factory_case import FactoryCase
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from txserf import Host, InvalidHostURL, InvalidRequest, SerfClientFactory


def subclass_with(**attributes: object) -> Any:
    return type("Mine", (SerfClientFactory,), attributes)


class SettingsTests(FactoryCase):
    def test_an_invalid_time_in_the_class_is_refused_by_its_name(self) -> None:
        never_valid = ["2", -1, True, math.nan, lambda self: None]
        invalid = {
            "connect_timeout": never_valid,
            "heartbeat": [*never_valid, 0],
            "initialDelay": [*never_valid, 0, None],
            "maxDelay": [*never_valid, 0, None],
        }
        for name, values in invalid.items():
            for value in values:
                with case(name, value):
                    error = self.assertRaises(InvalidRequest, subclass_with(**{name: value}))
                    self.assertIn(f"{name} must be a number of seconds", str(error))

    def test_hosts_in_the_class_are_refused_unless_hosts_are_passed(self) -> None:
        for hosts in ("db1:7373", ["db1:7373"], {"db1:7373"}, Host("db1"), self.a):
            with case(hosts):
                factory_class = subclass_with(hosts=hosts)
                error = self.assertRaises(InvalidHostURL, factory_class)
                self.assertIn("hosts cannot be a class attribute", str(error))
                self.assertEqual(factory_class("db2:7373").hosts, (Host("db2"),))

    def test_hosts_that_are_set_before_the_constructor_runs_are_refused(self) -> None:
        @dataclass(eq=False)
        class WithField(SerfClientFactory):
            hosts: Any

            def __post_init__(self) -> None:
                super().__init__()

        class AssignsFirst(SerfClientFactory):
            def __init__(self, hosts: Any) -> None:
                self.hosts = hosts
                super().__init__()

        class WithSlot(AssignsFirst):
            __slots__ = ["hosts"]

        for factory_class in (WithField, AssignsFirst, WithSlot):
            with case(factory_class):
                error = self.assertRaises(InvalidHostURL, factory_class, "db1:7373")
                self.assertIn("pass hosts= to", str(error))

    def test_a_property_for_the_hosts_is_accepted(self) -> None:
        hosts = property(lambda self: (Host("db1"),), lambda self, value: None)
        self.assertEqual(subclass_with(hosts=hosts)().hosts, (Host("db1"),))

    def test_a_placeholder_or_a_slot_for_the_hosts_is_accepted(self) -> None:
        self.assertEqual(subclass_with(hosts=())().hosts, (Host(),))
        self.assertEqual(subclass_with(__slots__=["hosts"])().hosts, (Host(),))

    def test_every_connection_logs_an_invalid_heartbeat_once_and_uses_the_default(self) -> None:
        log = Log(self)
        factory: Any = self.make_factory()
        factory.heartbeat = "2"
        factory.start()
        agent = self.a.accept_and_handshake()
        self.clock.advance(3)
        agent.reply(agent.expect_request("stop").seq)
        self.assertFalse(agent.closed_by_client)

        self.clock.pump([3, 5, 0])  # the second heartbeat gets no answer
        self.assertTrue(agent.closed_by_client)
        agent.finish_closing()
        self.clock.advance(0)
        self.b.accept_and_handshake()

        first, second = (formatEvent(e) for e in log.events if e["log_level"] is LogLevel.error)
        self.assertRegex(first, "heartbeat must .* not '2'; using the default for a$")
        self.assertRegex(second, "heartbeat must .* not '2'; using the default for b$")
