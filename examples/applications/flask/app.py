"""A Flask application that lists members, and sends and receives events."""

from flask import Flask

from txserf import blocking

app = Flask(__name__)
serf = blocking.Serf()  # starts nothing, so it is safe before a fork
view = blocking.ClusterView(serf)


@app.get("/members")
def members():
    return [member.name for member in view.select(role="web")]


@app.post("/deploy/<version>")
def deploy(version):
    serf.event("deploy", version, coalesce=True)  # only the latest version counts
    return "", 202


def on_deploy(event):
    app.logger.warning("deploying %r", event.payload)
