"""Compares what Warren says with what visitors see. It only knows what a user could: commands,
messages and pages.
"""

import collections
import json
import threading
import time

from case import RELEASES

POLL_SECONDS = 5
RECOVERY_SECONDS_MAX = 300
# For how long an app may fail every request before `status --check` has to name it, and before a
# message has to. The latter waits two minutes for a service that's down during its update.
STATUS_SECONDS_MAX = 60
MESSAGE_SECONDS_MAX = 180
# After its first, second, third and any later message, a problem must be gone for this long to
# clear. See docs/guides/notifications.md.
CLEAR_SECONDS = (60, 300, 1500, 3600)
CLEAR_SLACK_SECONDS = 60
HEARTBEAT_SECONDS_MAX = 180
FULL_DISK = "is nearly full"

# One run of `status --check`. `problems` has a (subject, text) for each, and is None if the command
# gave no list.
Status = collections.namedtuple("Status", "time problems")


def outages(requests):
    """The periods in which every request failed, as (start, end). `requests` has a (time, is_right)
    for each.
    """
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
        # When tasks last came back from an outage that may have been too short for a poll to see.
        self.last_restart = 0
        # What has been reported, so that it isn't reported again.
        self.overdue = set()
        self.doubts = set()
        threading.Thread(target=self.poll, daemon=True).start()

    def poll(self):
        while True:
            start = time.time()
            done = self.cluster.attempt(
                "status", "--check", "--output=json", seconds=60, is_logged=False
            )
            problems = None
            if done.stdout.startswith("["):
                listed = json.loads(done.stdout)
                if bool(listed) != bool(done.returncode):
                    self.report(
                        f"`status --check` exited with {done.returncode} and listed {listed}"
                    )
                problems = self.current_problems(listed)

            if not self.statuses or problems != self.statuses[-1].problems:
                self.cluster.log(
                    "status",
                    done.stderr
                    if problems is None
                    else "".join(f"\n  {item}" for item in problems),
                )
            self.statuses.append(Status(start, problems))
            time.sleep(POLL_SECONDS)

    def current_problems(self, listed):
        """Leaves out the problems of past releases. Only healthy ones stay, so doubting one is a
        false alarm.
        """
        problems = []
        for item in listed:
            problem = (item["subject"], item["text"])
            if item["kind"] == "release-degraded":
                if problem not in self.doubts:
                    self.report(f"a healthy release is blamed: {problem}")
                self.doubts.add(problem)
            else:
                problems.append(problem)
        return problems

    def listed_between(self, start, end=float("inf")):
        """Every problem that `status --check` listed in that time."""
        return {
            problem
            for status in self.statuses_between(start, end)
            for problem in status.problems or []
        }

    def statuses_between(self, start, end=float("inf")):
        return [status for status in self.statuses if start <= status.time <= end]

    def expect_alarm(self, subject, words):
        """Waits until both `status --check` and a message name something that's broken now, with
        these words.
        """
        start = time.time()
        while True:
            is_listed = mentions(self.listed_between(start), subject, words)
            is_announced = mentions(self.inbox.open_problems(), subject, words)
            if is_listed and is_announced:
                return
            if time.time() > start + MESSAGE_SECONDS_MAX:
                silent = "no message says so" if is_listed else "status doesn't list it"
                self.report(f"'{words}' is true of {subject}, but {silent}")
                return
            time.sleep(1)

    def continues_trouble(self, message, start):
        """Whether an alarm only names what was also failing just before `start`, and has failed for
        long in all.

        Warren adds up interruptions that are less than a minute apart, and the soak's events can be
        that close.
        """
        if message["kind"] != "problem":
            return False

        just_before = {
            subject for subject, _ in self.listed_between(start - CLEAR_SECONDS[0], start)
        }
        recent = [
            status.problems or [] for status in self.statuses_between(start - RECOVERY_SECONDS_MAX)
        ]
        for problem in message["problems"]:
            polls = sum(problem["subject"] in dict(problems) for problems in recent)
            if problem["subject"] not in just_before or polls * POLL_SECONDS < STATUS_SECONDS_MAX:
                return False
        return True

    def wait_for_recovery(self):
        """Waits until the apps work, and then until Warren says so. Returns when the apps did."""
        deadline = time.time() + RECOVERY_SECONDS_MAX
        for app in self.cluster.apps.values():
            while faults := app.faults():
                if time.time() > deadline:
                    raise RuntimeError(
                        f"{app.name} didn't return: {faults}; status lists {self.statuses[-1].problems}"
                    )
                time.sleep(2)

        recovered = time.time()
        if recovered > deadline:
            self.report(f"the apps took over {RECOVERY_SECONDS_MAX}s to return")

        while not any(status.problems == [] for status in self.statuses_between(recovered)):
            if time.time() > recovered + RECOVERY_SECONDS_MAX:
                raise RuntimeError(
                    f"the apps work, but status still lists {self.statuses[-1].problems}"
                )
            time.sleep(1)
        return recovered

    def check_data(self):
        for app in self.cluster.apps.values():
            if lost := app.lost_writes():
                self.report(
                    f"{app.name} has lost {len(lost)} acknowledged writes, from {lost[0]} to {lost[-1]}"
                )
                app.abandoned.update(lost)

        if not self.cluster.redis_has_marker():
            self.report("Redis has lost its data")

    def check_releases(self):
        """An accident during a probation mustn't undo a healthy release."""
        for app in self.cluster.apps.values():
            description = app.description()
            if app.release and RELEASES[app.release]["sign"] not in description:
                self.report(f"{app.name} doesn't run its last healthy release, {app.release}")
            if app.secret and description.count("SESSION_KEY=") != description.count(
                f"SESSION_KEY={app.secret}"
            ):
                self.report(f"a task of {app.name} has an old secret")

    def check_outages(self, since):
        """Warren must have told of every long outage, while it lasted."""
        for app in self.cluster.apps.values():
            # Pages say less than writes, because static files still load while a database is down.
            writes = [write for write in app.visitors.writes if write[0] >= since]
            for start, end in outages(writes):
                self.cluster.log("soak", f"  {app.name} refused all writes for {end - start:.0f}s")
                listed = self.listed_between(start, end)
                if end - start > STATUS_SECONDS_MAX and not explains_outage(listed, app):
                    self.report(
                        f"{app.name} was down for {end - start:.0f}s, and status only listed {listed}"
                    )
                if end - start > MESSAGE_SECONDS_MAX and not explains_outage(
                    self.inbox.open_problems(end), app
                ):
                    self.report(f"{app.name} was down for {end - start:.0f}s without a message")

        # No event takes more than one of the three managers.
        answers = [
            (status.time, status.problems is not None) for status in self.statuses_between(since)
        ]
        for start, end in outages(answers):
            if end - start > STATUS_SECONDS_MAX:
                self.report(f"`status --check` didn't work for {end - start:.0f}s")

    def check_messages(self):
        """Whatever works again must have been cleared in time, and the heartbeat must go on."""
        for subject, text in set(self.inbox.open_problems()) - self.overdue:
            # Each of a node's problems has its own history. The wording of a service's changes from
            # time to time.
            words = text if text.startswith("The node") else ""
            relapses = self.inbox.times_announced(subject, words) - 1
            due = CLEAR_SECONDS[min(relapses, len(CLEAR_SECONDS) - 1)] + CLEAR_SLACK_SECONDS

            # A new leader starts those timers again, and so does a service's briefest relapse.
            timer_start = self.cluster.last_election()
            if any(subject.startswith(f"{name}-") for name in self.cluster.apps):
                timer_start = max(timer_start, self.last_restart)

            since = time.time() - due
            is_known = all(status.problems is not None for status in self.statuses_between(since))
            is_listed = mentions(self.listed_between(since), subject)
            if is_known and timer_start < since and not is_listed:
                self.report(
                    f"{subject} has been fine for {due}s, but no message clears this: {text}"
                )
                self.overdue.add((subject, text))

        if time.time() > self.inbox.last_heartbeat + HEARTBEAT_SECONDS_MAX:
            self.report("the heartbeat has stopped")


def mentions(problems, subject, words=""):
    return any(named == subject and words in text for named, text in problems)


def explains_outage(problems, app):
    """Whether one of the problems is about a service of the app, or about a full disk."""
    return any(
        subject.startswith(f"{app.name}-") or FULL_DISK in text for subject, text in problems
    )
