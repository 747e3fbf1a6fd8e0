from django.db import models


class Deploy(models.Model):
    version = models.CharField(max_length=200)
    ltime = models.BigIntegerField()

    class Meta:
        unique_together = ("version", "ltime")
