"""No thread keeps the service or a command from ending."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

import pytest

from tests.service.test_runners import TWIST, TWISTD, run_python

pytestmark = pytest.mark.subprocess

RUN = ["-m", "txserf", "run"]
OPTIONS = ["--embedded", "1", "--embedded-quiet", "--app", "ops:router", "--drain-timeout", "0.1"]

# Its handler starts with the service, because the agent reports its own member.
APP = """
import asyncio, concurrent.futures, os, signal, threading, txserf
from twisted.internet import defer, reactor, task, threads
from twisted.python.threadpool import ThreadPool

router = txserf.Router()
pool = ThreadPool(1)
reactor.addSystemEventTrigger("before", "shutdown", pool.stop)

def terminate():
    os.kill(os.getpid(), signal.SIGTERM)

def work(forever=True):
    reactor.callFromThread(lambda: {stop})
    threading.Event().wait(None if forever else 0)

def stop_with_trigger(*call):
    reactor.addSystemEventTrigger("before", "shutdown", *call)
    terminate()

def block_the_reactor():
    terminate()
    with concurrent.futures.ThreadPoolExecutor() as executor:
        executor.submit(threading.Event().wait)

async def in_executor():
    with concurrent.futures.ThreadPoolExecutor() as executor:
        await asyncio.get_running_loop().run_in_executor(executor, work)

async def join_while_stopping():
    stopping = defer.Deferred()
    reactor.addSystemEventTrigger("before", "shutdown", reactor.callLater, 0, stopping.callback, 0)
    terminate()
    await stopping
    thread = threading.Timer(2.0, open, ["finished", "w"])
    thread.start()
    thread.join()
    print("joined:", os.path.exists("finished"))

@router.member_event("join", existing=True)
def handle(event):
    return {start}
"""

STARTS = [
    "threads.deferToThread(work)",
    "pool.start() or threads.deferToThreadPool(reactor, pool, work)",
    "threading.Thread(target=work).start()",
    "asyncio.to_thread(work)",
    "in_executor()",
    "block_the_reactor()",
    "stop_with_trigger(threads.deferToThread, work)",
]

WITHOUT_ROUTER = """
import atexit, threading
thread = threading.Thread(target=threading.Event().wait)
thread.start()
atexit.register(thread.join)
"""

IN_DELETED_FOLDER = """
import os, sys
from twisted.scripts.twistd import run
sys.path.remove("")
os.mkdir("gone")
os.chdir("gone")
os.rmdir("../gone")
run()
"""

SLOW_RESOLVER = """
import socket, threading
socket.getaddrinfo = lambda *_: threading.Event().wait()
from txserf.__main__ import main
raise SystemExit(main())
"""


def run_app(
    folder: Path, app: str, *options: str, runner: list[str] = RUN
) -> subprocess.CompletedProcess[str]:
    (folder / "ops.py").write_text(app)
    return run_python(folder, *runner, *OPTIONS, *options)


@pytest.mark.parametrize("start", STARTS)
def test_after_a_signal_a_busy_thread_is_abandoned(start: str, tmp_path: Path) -> None:
    result = run_app(tmp_path, APP.format(start=start, stop="terminate()"))
    assert result.returncode in (-signal.SIGTERM, 128 + signal.SIGTERM)
    assert result.stderr.count("abandoned threads") == 1
    assert "Traceback" not in result.stderr


def test_until_the_drain_timeout_a_handler_can_wait_for_its_thread(tmp_path: Path) -> None:
    result = run_app(
        tmp_path, APP.format(start="join_while_stopping()", stop="None"), "--drain-timeout", "1000"
    )
    assert "joined: True" in result.stderr


def test_a_slow_shutdown_trigger_without_a_thread_can_finish(tmp_path: Path) -> None:
    trigger = "stop_with_trigger(task.deferLater, reactor, 2.0, print, 'slept')"
    result = run_app(tmp_path, APP.format(start=trigger, stop="None"))
    assert "slept" in result.stderr


def test_a_trigger_that_joins_a_thread_does_not_cost_handlers_their_time(tmp_path: Path) -> None:
    consumer = """
consumer = threading.Timer(2.5, print)
reactor.addSystemEventTrigger("before", "shutdown", lambda: consumer.start() or consumer.join())
"""
    start = "terminate() or task.deferLater(reactor, 3.0, print, 'handled')"
    result = run_app(
        tmp_path, APP.format(start=start, stop="None") + consumer, "--drain-timeout", "1000"
    )
    assert "] handled\n" in result.stderr


def test_idle_threads_are_not_reported(tmp_path: Path) -> None:
    start = "asyncio.to_thread(work, forever=False)"
    result = run_app(tmp_path, APP.format(start=start, stop="terminate()"))
    assert result.returncode == -signal.SIGTERM
    assert "abandoned" not in result.stderr


@pytest.mark.parametrize("runner", [RUN, [*TWISTD, "-n", "txserf"]], ids=["run", "twistd"])
@pytest.mark.parametrize(
    ("start", "stop", "exit_code"),
    [
        ("threading.Thread(target=work).start()", "reactor.stop()", 0),
        ("threads.deferToThread(work)", "router.serf.parent.fail(OSError())", 1),
    ],
)
def test_an_abandoned_thread_keeps_the_exit_code_and_leaves_no_pid_file(
    runner: list[str], start: str, stop: str, exit_code: int, tmp_path: Path
) -> None:
    result = run_app(tmp_path, APP.format(start=start, stop=stop), runner=runner)
    assert result.returncode == exit_code
    assert (result.stdout + result.stderr).count("abandoned threads") == 1
    assert not (tmp_path / "twistd.pid").exists()


@pytest.mark.parametrize(("runner", "exit_code"), [(RUN, 2), ([*TWIST, "txserf"], 1)])
def test_a_thread_of_the_application_does_not_hide_a_failed_start(
    runner: list[str], exit_code: int, tmp_path: Path
) -> None:
    result = run_app(tmp_path, WITHOUT_ROUTER, runner=runner)
    assert result.returncode == exit_code
    assert "does not define router" in result.stderr
    assert "abandoned threads" in result.stderr


def test_twistd_reports_a_deleted_working_directory(tmp_path: Path) -> None:
    result = run_python(tmp_path, "-c", IN_DELETED_FOLDER, "-n", "txserf", "--embedded", "1")
    assert "the working directory was deleted" in result.stderr
    assert "Traceback" not in result.stderr


def test_a_command_does_not_wait_for_the_resolver(tmp_path: Path) -> None:
    arguments = ["members", "--agent", "serf.invalid:7373", "--timeout", "0.5"]
    result = run_python(tmp_path, "-c", SLOW_RESOLVER, *arguments)
    assert result.returncode == 1
    assert "still looking up serf.invalid:7373" in result.stderr
