import signal
import sys

from django.core.management import BaseCommand
from django.db import close_old_connections
from shop.models import Deploy

from txserf import Router, blocking

router = Router()


@router.user_event("deploy")
def record(event):
    close_old_connections()  # as Django does before a request
    Deploy.objects.create(version=event.payload.decode())


class Command(BaseCommand):
    def handle(self, **options):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with blocking.Serf() as serf, serf.handling(router):
            signal.pause()
