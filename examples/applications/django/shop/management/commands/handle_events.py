import math
import signal
from contextlib import suppress

from django.core.cache import cache
from django.core.management import BaseCommand
from django.db import close_old_connections
from shop.models import Deploy

from txserf import Router, blocking

router = Router()


@router.user_event("clear-cache")
def clear_cache(event):
    cache.delete("front-page")


@router.user_event("deploy")
def record(event):
    close_old_connections()  # as Django does before a request
    version = event.payload.decode(errors="replace")
    # Every machine receives the event, and an agent may replay it. A rollback has a new LTime.
    Deploy.objects.get_or_create(version=version, ltime=event.ltime)


class Command(BaseCommand):
    def handle(self, **options):
        serf = blocking.Serf(timeout=math.inf)  # the agent may start later
        with suppress(KeyboardInterrupt), serf, serf.handling(router):
            signal.pause()
