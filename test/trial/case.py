"""One case, from an empty server to a verdict. `run` starts it in a private network: case.py WORK BINARY ID."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import traceback
from pathlib import Path

import yaml

from server import HERE, Server
from sites import SITES, Visitors

RELEASES = yaml.safe_load((HERE / "releases.yaml").read_text())
RATES = (0.5, 1, 0.3, 0.15)
LEAD_SECONDS = 45
DEPLOY_SECONDS_MAX = 720
RECOVERY_SECONDS_MAX = 90
# How `warren status` and `warren app ls` say that a release went wrong. In the former, "failed" may be about a task.
HALTED = re.compile(r"roll(ed|ing).back|\bpaused\b", re.IGNORECASE)
# Prints the settings of the running containers, and the files in them that releases change.
DESCRIBE = """for id in $(docker ps -q); do
    docker inspect "$id"
    docker exec "$id" sh -c 'cat /etc/nginx/conf.d/* /app/web.py /app/tasks.py; ls /data'
done"""


def announced_watch(output):
    """For how many seconds `warren deploy` said that it would keep watching. Five minutes if it didn't say."""
    for line in reversed(output.splitlines()):
        spans = re.findall(r"(\d+)([ms])", line.partition("fails within")[2])
        if spans:
            return sum(int(number) * (60 if unit == "m" else 1) for number, unit in spans)
    return 300


class Case:
    """One release of one app on a server of its own."""

    def __init__(self, work, binary, name):
        self.binary, self.name = binary, name
        self.control = "compose" in Path(binary).name
        self.release = RELEASES[name]
        self.site = SITES[self.release["app"]]()
        self.logs = work / "cases" / name
        for directory in (self.logs, work / "servers" / name):
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)

        self.server = Server(work / "servers" / name, work / "template")
        self.project = self.server.directory / self.release["app"]
        shutil.copytree(HERE / "apps" / self.release["app"], self.project)

    def log(self, name, text):
        """Appends to one of the case's logs."""
        with open(self.logs / f"{name}.log", "a") as file:
            file.write(f"{time.strftime('%T')} {text.rstrip()}\n")

    def warren(self, *arguments):
        """Runs a short Warren command, and logs and returns its output."""
        output = "" if self.control else self.server.attempt(self.binary, *arguments, cwd=self.project).stdout
        self.log(arguments[0], output)
        return output

    def deploy(self, log):
        """Deploys the project. Returns the exit code and the output."""
        arguments = ["up", "--detach", "--build", "--force-recreate", "--remove-orphans"]
        command = ["DOCKER_BUILDKIT=0", self.binary, *arguments] if self.control else [self.binary, "deploy"]
        command = self.server.command("timeout", str(DEPLOY_SECONDS_MAX), "env", *command, cwd=self.project)
        output = ""
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True) as process:
            for line in process.stdout:
                self.log(log, line)
                output += line
        self.log(log, f"(exit code {process.returncode})")
        return process.returncode, output

    def edit(self):
        """Turns the project into the release. Like `git pull`, it replaces files instead of writing into them."""
        for name, old, new in self.release["edits"]:
            path = self.project / name
            text = path.read_text() if path.exists() else ""
            assert old in text, f"{name} doesn't contain {old!r}"
            path.unlink(missing_ok=True)
            path.write_text(text.replace(old, new) if old else text + new)

    def released(self):
        """Whether the release is in place, going by Docker and the site instead of by Warren."""
        return self.release["sign"] in self.server.attempt("sh", "-c", DESCRIBE).stdout + self.site.fetch("/")[1]

    def baseline(self):
        """Brings up the good version."""
        self.server.plug_in()
        self.warren("up", "--detach")
        assert self.deploy("baseline")[0] == 0, "the baseline didn't deploy"
        self.site.install()
        assert self.site.write("seed-entry")[0], "the baseline takes no writes"
        faults = self.site.faults()
        assert not faults, f"the baseline doesn't work: {faults}"
        assert not self.released(), "the baseline already shows the release's sign"

    def watch(self, seconds):
        """Waits until the watch is over, or until Warren reports a failure. Returns whether it did."""
        deadline = time.time() + seconds
        while time.time() < deadline:
            time.sleep(10)
            apps = self.warren("app", "ls")
            if HALTED.search(apps + self.warren("status")) or "failed" in apps.split():
                return True
        return False

    def settle(self):
        """Gives a rollback time to finish."""
        time.sleep(20)
        deadline = time.time() + RECOVERY_SECONDS_MAX
        while time.time() < deadline and (self.released() or self.site.faults()):
            time.sleep(10)

    def data(self, names):
        """Says what has become of the acknowledged writes."""
        stored = self.site.stored()
        if stored is None:
            return "can't be read"
        missing = [name for name in names if name not in stored]
        undone = [name for name in names if not self.site.completed(name, stored)]
        self.log("data", f"missing: {missing}, not completed: {undone}")
        if missing:
            return f"{len(missing)} of {len(names)} missing"
        return f"all {len(names)} there" + (f", {len(undone)} jobs not done" if undone else "")

    def outcome(self, reported, works, released):
        """The verdict."""
        if self.name.startswith("b"):
            if works:
                return "stopped" if reported or not released else "harness error: the release did no harm"
            return "reported, left broken" if reported else "missed"
        if not works:
            return "blocked, left broken" if reported else "accepted, but broken"
        if released:
            return "in place, but reported as failed" if reported else "passed"
        return "blocked" if reported else "accepted, but not applied"

    def trial(self):
        """Ships the release while visitors come. The closing checks wait, since Warren would see their requests."""
        rate = RATES[int(self.name[1:]) % len(RATES)]
        with Visitors(self.site, rate, self.name, self.log) as visitors:
            time.sleep(0 if self.control else LEAD_SECONDS)
            self.edit()
            self.log("visitors", "(the release starts)")
            start, load = time.time(), os.getloadavg()[0]
            code, output = self.deploy("deploy")
            seconds = round(time.time() - start)
            watch = self.release.get("start", 20) if self.control else announced_watch(output) + 10
            reported = code not in (0, 124) or self.watch(watch)
            if reported:
                self.settle()

        faults, released = self.site.faults(), self.released()
        answers = [right for when, right in visitors.requests if when >= start]
        return {
            "outcome": self.outcome(reported, not faults, released), "seconds": seconds, "exit code": code,
            "failed": f"{answers.count(False)} of {len(answers)}", "faults": faults, "release in place": released,
            "data": self.data(["seed-entry", *visitors.acknowledged]), "rate": rate, "load": round(load, 1),
            "failed before": sum(not right for when, right in visitors.requests if when < start), "watch": watch,
        }

    def run(self):
        """Writes result.json and the logs, and removes the server."""
        try:
            with self.server:
                try:
                    self.baseline()
                    result = self.trial()
                finally:
                    self.warren("status")
                    self.warren("app", "ls")
                    self.warren("events")
                    self.server.save_logs(self.logs)
        except Exception as error:
            self.log("harness", traceback.format_exc())
            result = {"outcome": f"harness error: {' '.join(str(error).split())[:100]}"}

        (self.logs / "result.json").write_text(json.dumps(result, indent=2) + "\n")
        shutil.rmtree(self.server.directory, ignore_errors=True)


if __name__ == "__main__":
    Case(Path(sys.argv[1]), *sys.argv[2:]).run()
