"""A check with an ``&>`` that dash would misread runs in bash."""

import subprocess
from pathlib import Path

import pytest

from tests.helpers.shells import needs_dash
from txserf._support import processes
from txserf._support.shell import with_bash_if_needed

pytestmark = needs_dash


def run(check: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(with_bash_if_needed(check), shell=True, capture_output=True, text=True)


@pytest.mark.parametrize(
    "check",
    [
        "RESULT &>/dev/null",
        "RESULT&>>/dev/null",
        "RESULT &>/dev/null || exit 1",
        "if RESULT &>/dev/null; then :; else exit 1; fi",
        "RESULT &> '/dev/null' 2>&1;\n",
        "true; RESULT \\\n  &>/dev/null",
        "RESULT && true &>/dev/null",
        "{ (RESULT)&>/dev/null; }",
        "true &>/dev/null; RESULT",
        "RESULT http://host/#top $# &>/dev/null  # it's quiet; really",
        "# it's quiet\nRESULT &>/dev/null",
        'test "$(RESULT "$HOME" &>/dev/null && echo ok)" = ok',
        'test "is $(RESULT &>/dev/null && echo $(echo ok))" = "is ok"',
        'test "`RESULT &>/dev/null && echo ok`" = ok',
        'RESULT "${UNSET:-"it\'s"}" &>/dev/null',
        "RESULT a\\\\&>/dev/null",
        "RESULT <<<text &>/dev/null",
        "RESULT <<END &>/dev/null\nit's text\nEND",
        "true <<-'END'\n\tit's text\n\tEND\nRESULT &>/dev/null",
    ],
)
def test_the_result_of_a_redirected_command_counts(check: str) -> None:
    assert run(check.replace("RESULT", "true")).returncode == 0
    assert run(check.replace("RESULT", "false")).returncode == 1


@pytest.mark.parametrize(
    "check",
    [
        "false >/dev/null 2>&1  # not &>/dev/null",
        "false '&>' x",
        'false --text="a &>b"',
        "bash -c 'test \"$(date &>/dev/null)\"'",
        "false \\&>/dev/null",
        "true &&>/dev/null false",
        "false <<END\n&>text\nEND",
    ],
)
def test_other_checks_stay_in_dash(check: str) -> None:
    assert with_bash_if_needed(check) == check


def test_choosing_the_shell_runs_nothing(tmp_path: Path) -> None:
    with_bash_if_needed(f"touch {tmp_path}/a $(touch {tmp_path}/b) >{tmp_path}/c\ntrue '&>'")
    assert not list(tmp_path.iterdir())


def test_if_dash_cannot_be_asked_the_check_runs_in_bash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "SHELL", "/nonexistent/dash")
    assert run("false &>/dev/null").returncode == 1


def test_without_bash_the_check_fails_and_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")
    result = run("true &>/dev/null")
    assert result.returncode == 1
    assert result.stdout == "&> needs bash; install it, or write >FILE 2>&1 instead of &>FILE\n"


def test_bash_reads_no_startup_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / ".bashrc").write_text("exit 0")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("BASH_ENV", str(tmp_path / ".bashrc"))
    monkeypatch.setenv("SSH_CLIENT", "127.0.0.1 50000 22")
    monkeypatch.setenv("SHLVL", "0")
    assert run("false &>/dev/null").returncode == 1


def test_another_shell_may_understand_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "SHELL", "/bin/bash")
    assert with_bash_if_needed("false &>/dev/null") == "false &>/dev/null"
