"""Settings of gunicorn for ``app.py``."""

import threading
import time


def follow_deploys():
    from app import on_deploy, serf

    from txserf import AuthenticationError

    while True:
        try:
            serf.stream("user:deploy").add_callback(on_deploy).when_done()
            return
        except AuthenticationError:  # a refused RPC key ends the stream, and txserf logs it
            time.sleep(5)


def post_worker_init(worker):
    threading.Thread(target=follow_deploys, daemon=True).start()
