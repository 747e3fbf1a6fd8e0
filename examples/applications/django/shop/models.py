from django.db import models


class Deploy(models.Model):
    version = models.TextField()
