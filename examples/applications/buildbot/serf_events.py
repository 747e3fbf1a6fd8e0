"""
Starts builds for Serf's events, on workers whose machines are alive.

Save it beside your ``master.cfg``, and use it as the ``master.cfg`` in this folder does.
"""

from buildbot.process.properties import Properties
from buildbot.schedulers.base import ReconfigurableBaseScheduler

import txserf

serf = txserf.Serf()
view = txserf.ClusterView(serf)


class EventScheduler(ReconfigurableBaseScheduler):
    """Starts a build for every event with this name. Its payload is the property ``version``."""

    def checkConfig(self, builderNames, event, **options):
        super().checkConfig(builderNames, **options)

    async def reconfigService(self, builderNames, event, **options):
        await super().reconfigService(builderNames, **options)
        self.event = event

    async def activate(self):
        await super().activate()
        view.startService()
        self.events = serf.stream(f"user:{self.event}").add_callback(self.build)

    async def deactivate(self):
        await self.events.stop()
        await super().deactivate()

    async def build(self, event):
        await self.addBuildsetForSourceStampsWithDefaults(
            reason=f"Serf event {event.name}",
            sourcestamps=[{"codebase": ""}],
            properties=Properties(version=event.payload.decode()),
        )


def alive(builder, workers, request):
    """Choose a worker whose machine has not failed. Workers are named after their Serf nodes."""
    failed = {member.name for member in view.select(status="failed")}
    for candidate in workers:
        if candidate.worker.workername not in failed:
            return candidate
    return None
