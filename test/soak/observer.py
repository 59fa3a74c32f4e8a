"""Compares what Warren says with what visitors see. It only knows what a user could: commands, messages and pages."""

import collections
import json
import re
import threading
import time

from case import RELEASES

POLL_SECONDS = 5
RECOVERY_SECONDS_MAX = 300
# For how long an app may fail every request before `status --check` has to name it, and before a message has to. The
# latter waits two minutes for a service that's down during its update.
STATUS_SECONDS_MAX = 60
MESSAGE_SECONDS_MAX = 180
# After its first, second, third and any later message, a problem must be gone for this long to clear. See
# docs/guides/notifications.md.
CLEAR_SECONDS = (60, 300, 1500, 3600)
# A new leader starts those timers again.
CLEAR_SLACK_SECONDS = 120
HEARTBEAT_SECONDS_MAX = 180
# How `status --check` tells of a version that has failed its probation. That stays listed for an hour, but is no
# fault of the version that runs.
ROLLED_BACK = re.compile(r"v\d+ failed: ")

# One run of `status --check`. `problems` maps subjects to texts, and is None if the command gave no list.
Status = collections.namedtuple("Status", "time problems")


def outages(requests):
    """The periods in which every request failed, as (start, end). `requests` has a (time, is_right) for each."""
    periods = []
    failures = []
    for when, is_right in sorted(requests) + [(None, True)]:
        if not is_right:
            failures.append(when)
        elif failures:
            periods.append((failures[0], failures[-1]))
            failures = []
    return periods


class Observer:
    """Polls `status --check` from now on. `report` takes the text of a finding."""

    def __init__(self, cluster, report):
        self.cluster = cluster
        self.inbox = cluster.inbox
        self.report = report
        self.statuses = []
        self.overdue = set()
        threading.Thread(target=self.poll, daemon=True).start()

    def poll(self):
        while True:
            start = time.time()
            done = self.cluster.attempt("status", "--check", "--output=json", seconds=60, is_logged=False)
            problems = None
            if done.stdout.startswith("["):
                listed = json.loads(done.stdout)
                if bool(listed) != bool(done.returncode):
                    self.report(f"`status --check` exited with {done.returncode} and listed {listed}")
                problems = {item["subject"]: item["text"] for item in listed if not ROLLED_BACK.match(item["text"])}

            if not self.statuses or problems != self.statuses[-1].problems:
                self.cluster.log("status", done.stderr if problems is None else json.dumps(problems, indent=2))
            self.statuses.append(Status(start, problems))
            time.sleep(POLL_SECONDS)

    def statuses_between(self, start, end=float("inf")):
        return [status for status in self.statuses if start <= status.time <= end]

    def expect_alarm(self, subject):
        """Waits until both `status --check` and a message name something that's broken now."""
        start = time.time()
        while True:
            is_listed = any(subject in (status.problems or {}) for status in self.statuses_between(start))
            is_announced = subject in self.inbox.open_subjects()
            if is_listed and is_announced:
                return
            if time.time() > start + MESSAGE_SECONDS_MAX:
                silent = "no message says so" if is_listed else "status doesn't list it"
                self.report(f"{subject} is broken, but {silent}")
                return
            time.sleep(1)

    def wait_for_recovery(self):
        """Waits until the apps work, and then until Warren says so. Returns when the apps did."""
        deadline = time.time() + RECOVERY_SECONDS_MAX
        for app in self.cluster.apps.values():
            while faults := app.faults():
                if time.time() > deadline:
                    raise RuntimeError(f"{app.name} didn't return: {faults}; status lists {self.statuses[-1].problems}")
                time.sleep(2)

        recovered = time.time()
        while not any(status.problems == {} for status in self.statuses_between(recovered)):
            if time.time() > recovered + RECOVERY_SECONDS_MAX:
                raise RuntimeError(f"the apps work, but status still lists {self.statuses[-1].problems}")
            time.sleep(1)
        return recovered

    def check_data(self):
        for app in self.cluster.apps.values():
            if lost := app.lost_writes():
                self.report(f"{app.name} has lost {len(lost)} acknowledged writes, from {lost[0]} to {lost[-1]}")
                app.abandoned.update(lost)

    def check_releases(self):
        """An accident during a probation mustn't undo a healthy release."""
        for app in self.cluster.apps.values():
            description = app.description()
            if app.release and RELEASES[app.release]["sign"] not in description:
                self.report(f"{app.name} doesn't run its last healthy release, {app.release}")
            if app.secret and description.count("SESSION_KEY=") != description.count(f"SESSION_KEY={app.secret}"):
                self.report(f"a task of {app.name} has an old secret")

    def check_outages(self, since):
        """Warren must have told of every long outage, while it lasted."""
        for app in self.cluster.apps.values():
            requests = [request for request in app.visitors.requests if request[0] >= since]
            for start, end in outages(requests):
                listed = {subject for status in self.statuses_between(start, end) for subject in status.problems or {}}
                if end - start > STATUS_SECONDS_MAX and not names_app(listed, app):
                    self.report(f"{app.name} was down for {end - start:.0f}s, and status only listed {listed}")
                if end - start > MESSAGE_SECONDS_MAX and not names_app(self.inbox.open_subjects(end), app):
                    self.report(f"{app.name} was down for {end - start:.0f}s without a message")

        # No event takes more than one of the three managers.
        answers = [(status.time, status.problems is not None) for status in self.statuses_between(since)]
        for start, end in outages(answers):
            if end - start > STATUS_SECONDS_MAX:
                self.report(f"`status --check` didn't work for {end - start:.0f}s")

    def check_messages(self):
        """Whatever works again must have been cleared in time, and the heartbeat must go on."""
        for subject in self.inbox.open_subjects() - self.overdue:
            relapses = self.inbox.count("problem", subject) - 1
            due = CLEAR_SECONDS[min(relapses, len(CLEAR_SECONDS) - 1)] + CLEAR_SLACK_SECONDS
            recent = self.statuses_between(time.time() - due)
            if all(status.problems is not None and subject not in status.problems for status in recent):
                self.report(f"{subject} has been fine for {due}s, but no message says so")
                self.overdue.add(subject)

        if time.time() > self.inbox.last_heartbeat + HEARTBEAT_SECONDS_MAX:
            self.report("the heartbeat has stopped")


def names_app(subjects, app):
    """Whether one of the subjects is a service of the app."""
    return any(subject.startswith(f"{app.name}-") for subject in subjects)
