"""Settings of gunicorn for ``app.py``."""


def post_worker_init(worker):
    from app import on_deploy, serf

    serf.stream("user:deploy").add_callback(on_deploy)
