import redis
import rq
from django.conf import settings

from .models import Order

cache = redis.Redis(settings.REDIS_HOST)
queue = rq.Queue(connection=cache)


def ship(order):
    Order.objects.filter(id=order).update(shipped=True)
