"""A Flask application that lists members, and sends and receives events."""

from uuid import uuid4

from cachelib import SimpleCache
from flask import Flask

from txserf import blocking

app = Flask(__name__)
serf = blocking.Serf()  # starts nothing, so it is safe before a fork
view = blocking.ClusterView(serf)
# Fill it with cache.set(key, value). After 60 seconds, cache.get(key) returns None.
cache = SimpleCache(default_timeout=60)  # every worker has its own


@app.get("/members")
def members():
    return [member.name for member in view.select(role="web")]


@app.post("/clear-cache")
def clear_cache():
    serf.event("clear-cache", uuid4().hex)  # unique, because equal events can become one
    return "", 202


def on_clear_cache(event):
    cache.clear()
    app.logger.warning("cleared the cache after %r", event)
