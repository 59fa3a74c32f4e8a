import rq
from django.core.management import BaseCommand

from shop.jobs import cache, queue


class Command(BaseCommand):
    help = "Runs queued jobs until it's stopped"

    def handle(self, **options):
        rq.SimpleWorker([queue], connection=cache).work()
