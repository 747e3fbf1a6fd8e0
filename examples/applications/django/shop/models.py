from django.db import models


class Deploy(models.Model):
    version = models.CharField(max_length=512)  # Serf's default limit for an event
    ltime = models.BigIntegerField()

    class Meta:
        unique_together = ("version", "ltime")
