"""A FastAPI application that lists the members of a role. Start it with ``uvicorn web:app``."""

import re
from contextlib import asynccontextmanager

from fastapi import FastAPI

import txserf

serf = txserf.aio.Serf()
view = txserf.aio.ClusterView(serf)


@asynccontextmanager
async def lifespan(app):
    async with serf:
        view.start()  # unlike "async with view", this does not wait for an agent
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/members")
async def members(role: str):
    await view.when_ready()  # the agent may start later than this application
    # select() takes regular expressions, and a malicious one could freeze the server.
    return [member.as_dict() for member in view.select(role=re.escape(role))]
