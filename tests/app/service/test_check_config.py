"""``txserf run --check-config`` loads the configuration, and starts nothing."""

import socket
import subprocess
from pathlib import Path

import pytest

from tests.app.service.runners import run_python
from tests.helpers.shells import needs_dash

pytestmark = pytest.mark.subprocess

CHECK = ["-m", "txserf", "run", "--check-config"]

APP_WITH_A_THREAD = """
import threading, txserf
from txserf._app.service import runner

runner._THREAD_TIMEOUT = 1
threading.Thread(target=threading.Event().wait).start()
router = txserf.Router()
"""


def check(folder: Path, config: str, exit_code: int = 0) -> subprocess.CompletedProcess[str]:
    (folder / "my.toml").write_text(config)
    return run_python(folder, *CHECK, "--config", "my.toml", exit_code=exit_code)


def test_a_valid_file_needs_neither_its_port_nor_its_state_file(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = check(tmp_path, f'state = "state"\nhttp = {taken.getsockname()[1]}')
    assert result.stderr == ""
    assert result.stdout == "my.toml: the configuration is valid\n"
    assert [file.name for file in tmp_path.iterdir()] == ["my.toml"]


@pytest.mark.parametrize("config", ["not TOML", 'handler = ["./missing.sh"]'])
def test_the_error_names_the_file_once(tmp_path: Path, config: str) -> None:
    result = check(tmp_path, config, exit_code=2)
    assert result.stdout == ""
    assert result.stderr.count("my.toml") == 1


def test_the_warnings_of_the_loader_are_printed(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("s3cret")
    (tmp_path / "key").chmod(0o644)
    result = check(tmp_path, 'auth-key-file = "key"')
    assert result.stderr.count("can be opened by other users") == 1


@pytest.mark.parametrize(("app", "exit_code"), [("ops:router", 0), ("ops:missing", 2)])
def test_a_thread_of_the_app_does_not_change_the_exit_code(
    tmp_path: Path, app: str, exit_code: int
) -> None:
    (tmp_path / "ops.py").write_text(APP_WITH_A_THREAD)
    check(tmp_path, f'app = "{app}"', exit_code=exit_code)


@needs_dash
def test_redirections_of_bash_get_a_warning_unless_they_are_quoted(tmp_path: Path) -> None:
    (tmp_path / "t.j2").write_text("text")
    config = """
        handler = ["user:a=date &>log", "user:b=bash -c 'date &>log'"]
        template = [{source = "t.j2", destination = "out", reload = "date &>log"}]
    """
    handler, reload = check(tmp_path, config).stderr.splitlines()
    assert "handler 'date &>log' has &>" in handler
    assert "out: the reload has &>" in reload


def test_a_blank_file_is_refused_unless_it_has_a_comment(tmp_path: Path) -> None:
    assert "my.toml is blank; restore it" in check(tmp_path, " \r\n", exit_code=2).stderr
    check(tmp_path, "#")


def test_plain_options_are_checked(tmp_path: Path) -> None:
    result = run_python(tmp_path, *CHECK, "--handler", "user=true")
    assert result.stdout == "the configuration is valid\n"
    result = run_python(tmp_path, *CHECK, "--handler", "user=./missing", exit_code=2)
    assert "./missing does not exist" in result.stderr


def test_the_check_fails_if_there_is_nothing_to_check(tmp_path: Path) -> None:
    result = run_python(tmp_path, *CHECK, exit_code=2)
    assert "nothing to check; add --config FILE" in result.stderr
