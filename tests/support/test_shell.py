"""Which commands have an ``&>`` that dash misreads."""

from __future__ import annotations

import subprocess

import pytest

from tests.helpers.shells import needs_dash
from txserf._support import processes
from txserf._support.shell import ends_in_bash_redirection

pytestmark = needs_dash


@pytest.mark.parametrize(
    ("command", "always_passes"),
    [
        ("false &>/dev/null", True),
        ("false&>>/dev/null", True),
        ("false &> '/dev/null' 2>&1;\n", True),
        ("true; false \\\n  &>/dev/null", True),
        ("false && true &>/dev/null", True),
        ("(false)&>/dev/null", True),
        ("{ (false &>/dev/null); }", True),
        ("false http://host/#top $# &>/dev/null  # it's quiet; really", True),
        ("true &>/dev/null; false", False),
        ("true &>/dev/null && false", False),
        ("(true &>/dev/null)&&(false)", False),
        ("true &>/dev/null  # quiet\nfalse", False),
        ("false >/dev/null 2>&1  # not &>/dev/null", False),
        ("false '&>' x", False),
        ('false --text="a &>b"', False),
        ("false \\&>/dev/null", False),
        ("true &&>/dev/null false", False),
        ("false <<END\nit's &>text", False),
        ("false &>'unclosed", False),
    ],
)
def test_a_check_is_refused_if_dash_hides_its_failure(command: str, always_passes: bool) -> None:
    passes = subprocess.run(command, shell=True, capture_output=True).returncode == 0
    assert ends_in_bash_redirection(command) == passes == always_passes


def test_another_shell_may_understand_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "SHELL", "/bin/bash")
    assert not ends_in_bash_redirection("false &>/dev/null")
