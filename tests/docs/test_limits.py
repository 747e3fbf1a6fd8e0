"""The limits in SECURITY.rst match the code."""

from __future__ import annotations

import re
from importlib import import_module

from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import MEMBER
from tests.helpers.paths import ROOT
from txserf import constant
from txserf._core.rpc import codec

PAGE = (ROOT / "SECURITY.rst").read_text()


def documented_limits() -> dict[str, float]:
    """Return the rows of the table: the full name of each limit, and its value."""
    rows = re.findall(r"^``(txserf\.[\w.]+)``\s+([\d,]+) ", PAGE, re.MULTILINE)
    return {name: float(value.replace(",", "")) for name, value in rows}


class LimitTests(SynchronousTestCase):
    def test_documented_limits_match_the_code(self) -> None:
        for name, value in documented_limits().items():
            module, _, attribute = name.rpartition(".")
            self.assertEqual(getattr(import_module(module), attribute), value, name)

    def test_the_recommended_message_size_has_room_for_the_largest_member(self) -> None:
        member = {**MEMBER, "Addr": bytes(16), "Name": "n" * 128, "Tags": {"tag": "x" * 512}}
        (recommended,) = re.findall(r"([\d,]+) bytes for every\smember", PAGE)
        self.assertLess(len(codec.pack(member)), int(recommended.replace(",", "")))

    def test_every_configurable_limit_is_documented(self) -> None:
        defined = set()
        for name, value in vars(constant).items():
            is_number = name.isupper() and isinstance(value, (int, float))
            if is_number and name != "DEFAULT_PORT":
                defined.add(f"txserf.constant.{name}")

        documented = {name for name in documented_limits() if name.startswith("txserf.constant.")}
        self.assertEqual(defined, documented)
