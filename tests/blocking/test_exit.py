"""The end of a blocking program that has not closed its `Serf`."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.subprocess

PROGRAM = """
import threading, time, txserf

serf = txserf.blocking.Serf(txserf.blocking.EmbeddedCluster().endpoints())
router = txserf.Router()
began = threading.Event()

@router.user_event("deploy")
def deploy(event):
    advertisement = serf.advertise({"deploying": "yes"})
    advertisement.when_set()
    began.set()
    while advertisement.is_set:  # until the exit has begun
        time.sleep(0.01)
    time.sleep(0.2)
    print(serf.me().name)

def listen():
    with serf.handling(router):
        serf.event("deploy")
        threading.Event().wait()

threading.Thread(target=listen, daemon=True).start()
began.wait()
"""


def test_the_exit_lets_the_handler_of_another_threads_block_finish() -> None:
    process = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert (process.stdout, process.stderr, process.returncode) == ("n1\n", "", 0)
