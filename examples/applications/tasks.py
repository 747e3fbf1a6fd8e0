"""
Celery tasks that list members and send events. Every ``deploy`` event starts a task per worker.

    celery -A tasks --broker URL worker

Name only the local agent, because the tag ``celery=ready`` belongs to this machine.
"""

from celery import Celery, signals

from txserf import blocking

app = Celery("tasks")
serf = blocking.Serf()
view = blocking.ClusterView(serf)


@app.task
def deploy(version):
    servers = [member.name for member in view.select(role="web")]
    print(f"deploying {version!r} to {servers}")
    serf.event("deployed", version)


def on_deploy(event):
    deploy.delay(event.payload.decode())


@signals.worker_ready.connect
def subscribe(**_):
    serf.stream("user:deploy").add_callback(on_deploy)
    serf.advertise({"celery": "ready"})


@signals.worker_shutdown.connect
def close(**_):
    serf.close()
