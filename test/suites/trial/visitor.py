"""Measures the harm that a release does, with an open-loop load of one request per second."""

import itertools
import os
import statistics
import threading
import time
from dataclasses import dataclass

from sites import Visitors

# Long enough to outlast a proxy that holds a request for 30s, so that holding counts as a wait
# instead of a failure.
TIMEOUT_SECONDS = 35
# The site has settled once no request has failed or stalled for this long.
CALM_SECONDS = 10
# A request that takes longer has stalled. The apps respond in well under a second, even on a busy
# machine.
STALL_SECONDS = 3
WRITE_FRACTION = 0.15
NOISE_FRACTION = 0.15


@dataclass
class Visit:
    """One request. It has no `end` while it's waiting."""

    start: float
    load: float
    end: float | None = None
    failed: bool = False

    def seconds(self):
        """How long it has waited."""
        return (self.end or time.time()) - self.start


class SteadyVisitor(Visitors):
    """While entered, starts a request every second, even while earlier ones wait. Bots come on top,
    and don't count.
    """

    def __init__(self, site, seed, log):
        super().__init__(site, 1, seed, log)
        self.seed = seed
        self.visits = []
        site.timeout_seconds = TIMEOUT_SECONDS

    def restart_sequence(self):
        """Makes the requests from now on the same for every tool, however many came before."""
        self.random.seed(self.seed)

    def has_settled(self):
        """Whether the latest requests all succeeded promptly."""
        since = time.time() - CALM_SECONDS
        recent = [visit for visit in self.visits if visit.end is None or visit.end >= since]
        return not any(visit.failed or visit.seconds() > STALL_SECONDS for visit in recent)

    def harm(self, since):
        """The figures for result.json. Call it after leaving the context, when no request is
        waiting.
        """
        visits = [visit for visit in self.visits if visit.start >= since]
        return {
            "requests": len(visits),
            "failed": sum(visit.failed for visit in visits),
            "longest wait": round(
                min(max(visit.seconds() for visit in visits), TIMEOUT_SECONDS), 1
            ),
            "failed before": sum(visit.failed for visit in self.visits if visit.start < since),
            "mean load": round(statistics.mean(visit.load for visit in visits), 1),
            "peak load": round(max(visit.load for visit in visits), 1),
        }

    def arrive(self):
        """Keeps to a fixed schedule, so that a slow site doesn't get fewer requests (coordinated
        omission).
        """
        first = time.monotonic()
        for number in itertools.count():
            if self.over.wait(first + number - time.monotonic()):
                return

            if self.random.random() < WRITE_FRACTION:
                self.spawn(self.measure, "write", f"entry-{number:05}")
            else:
                self.spawn(self.measure, "page", self.random.choice(list(self.site.pages)))
            if self.random.random() < NOISE_FRACTION:
                self.spawn(self.visit, "noise", self.random.choice(self.site.noise))

    def spawn(self, function, *arguments):
        """Runs a request in a thread, which leaving the context waits for."""
        thread = threading.Thread(target=function, args=arguments)
        self.threads.append(thread)
        thread.start()

    def measure(self, kind, target):
        """Makes a request that counts."""
        visit = Visit(start=time.time(), load=os.getloadavg()[0])
        self.visits.append(visit)
        is_right = self.visit(kind, target)

        # urllib's timeout is per socket operation, so a request with redirects can succeed after
        # it.
        visit.failed = not is_right or visit.seconds() > TIMEOUT_SECONDS
        visit.end = time.time()
