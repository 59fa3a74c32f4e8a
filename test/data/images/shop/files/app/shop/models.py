from django.conf import settings
from django.db import models


class Order(models.Model):
    created = models.DateTimeField(auto_now_add=True)
    shipped = models.BooleanField(default=False)
    if settings.RELEASE >= 4:
        note = models.TextField(null=True)
