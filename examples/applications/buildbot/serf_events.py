"""
Starts builds for Serf's events, on workers whose machines are alive.

Save it beside your ``master.cfg``, and use it as the ``master.cfg`` in this folder does.
"""

import re
from pathlib import Path

from buildbot.process.properties import Properties
from buildbot.schedulers.base import ReconfigurableBaseScheduler
from buildbot.util.twisted import async_to_deferred
from twisted.logger import Logger

import txserf

log = Logger()
serf = txserf.Serf()
view = txserf.ClusterView(serf)


class EventScheduler(ReconfigurableBaseScheduler):
    """Starts a build for every event with this name. Its payload is the property ``version``."""

    def checkConfig(self, builderNames, event, **options):
        super().checkConfig(builderNames, **options)

    async def reconfigService(self, builderNames, event, **options):
        await super().reconfigService(builderNames, **options)
        self.event = event
        if self.active and self.enabled:  # the name of the event may have changed
            await self.handlers.stopService()
            self.subscribe()

    @async_to_deferred
    async def activate(self):
        await super().activate()
        if not view.running:  # all schedulers share it
            view.startService()
        if self.enabled:
            self.subscribe()

    @async_to_deferred
    async def deactivate(self):
        if self.enabled:
            await self.handlers.stopService()
        await super().deactivate()

    def subscribe(self):
        router = txserf.Router()  # unlike a stream, it skips the events that an agent replays
        router.user_event(self.event)(self.build)
        # The name of a scheduler may not be a valid file name, so use its ID.
        state = Path(self.master.basedir, f"serf-{self.serviceid}.state")
        self.handlers = router.bind(serf, state=state)
        self.handlers.startService()

    async def build(self, event):
        version = event.payload.decode(errors="replace").strip()
        if not re.fullmatch(r"\w[\w.:~+/-]*", version):  # it becomes part of a command
            log.warn("{version!r} is not a version", version=version)
            return

        # Buildbot collapses waiting builds, unless they differ in a property of the "Scheduler".
        properties = Properties()
        properties.setProperty("version", version, "Scheduler")
        await self.addBuildsetForSourceStampsWithDefaults(
            reason=f"Serf event {event.name}",
            sourcestamps=[{"codebase": ""}],
            properties=properties,
        )


def alive(builder, workers, request):
    """
    Choose a worker whose machine is not listed as failed. Name workers after their Serf nodes.

    A worker that the agent does not list is accepted, so builds also run without Serf. If all
    workers are listed as failed, even wrongly, the build may wait until the next one is requested.
    """
    failed = {member.name for member in view.select(status="failed")}
    for candidate in workers:
        if candidate.worker.workername not in failed:
            return candidate
    return None
