from hashlib import md5

from django.conf import settings
from django.http import JsonResponse
from django.urls import path

from .jobs import cache, queue, ship
from .models import Order

# As ManifestStaticFilesStorage names it. Each release only has its own script.
SCRIPT = f"static/app.{md5(settings.VERSION.encode()).hexdigest()[:12]}.js"


def respond(**fields):
    return JsonResponse({"version": settings.VERSION, **fields})


def home(request):
    last = Order.objects.order_by("-id").first()
    return respond(
        script=f"/{SCRIPT}",
        order=last and last.id,
        shipped=last and last.shipped,
        hits=cache.incr("hits"),
    )


def checkout(request):
    order = Order.objects.create()
    if settings.RELEASE == 5:
        raise RuntimeError("the payment provider rejected our API key")
    queue.enqueue(ship, order.id)
    return respond(order=order.id)


# Like most health checks, this one doesn't touch the database, so it passes on a release that can't
# serve a page.
def health(request):
    return respond()


urlpatterns = [
    path("", home),
    path("checkout", checkout),
    path("health", health),
    path(SCRIPT, lambda request: respond()),
]
