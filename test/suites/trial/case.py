"""One case, from an empty server to a verdict. `run` starts it in a private network:

case.py WORK BINARY ID [WATCH_SECONDS]
"""

import json
import re
import shutil
import subprocess
import sys
import time
import traceback
from pathlib import Path

import yaml

from server import HERE, Server
from sites import SITES
from visitor import CALM_SECONDS, SteadyVisitor

RELEASES = yaml.safe_load((HERE / "releases.yaml").read_text())
# Warren sees some of the old release's traffic, as it would on a real site. Compose has no use for
# that.
LEAD_SECONDS = {"warren": 45, "compose": 3}
# How long a site may take to come up after a deploy, unless the release's `start` says otherwise.
START_SECONDS = 30
POLL_SECONDS = 2
DEPLOY_SECONDS_MAX = 720
RECOVERY_SECONDS_MAX = 100
# How `warren status` and `warren app ls` say that a release went wrong. In the former, "failed" may
# be about a task.
HALTED = re.compile(r"roll(ed|ing).back|\bpaused\b", re.IGNORECASE)
ROLLING_BACK = re.compile(r"rolling.back", re.IGNORECASE)
# Prints the settings of the running containers, and the files in them that releases change.
DESCRIBE = """for id in $(docker ps -q); do
    docker inspect "$id"
    docker exec "$id" sh -c 'cat /etc/nginx/conf.d/* /app/web.py /app/tasks.py; ls /data'
done"""


def tool_name(binary):
    """Which tool a binary is, and so where its results go."""
    return "compose" if "compose" in Path(binary).name else "warren"


def announced_watch(output):
    """For how many seconds `warren deploy` said that it would keep watching. Five minutes if it
    didn't say.
    """
    for line in reversed(output.splitlines()):
        spans = re.findall(r"(\d+)([ms])", line.partition("fails within")[2])
        if spans:
            return sum(int(number) * (60 if unit == "m" else 1) for number, unit in spans)
    return 300


class Case:
    """One release of one app on a server of its own."""

    def __init__(self, work, binary, name, watch_seconds=None):
        self.binary = binary
        self.name = name
        self.watch_seconds = watch_seconds
        self.tool = tool_name(binary)
        self.control = self.tool == "compose"
        self.release = RELEASES[name]
        self.site = SITES[self.release["app"]]()

        self.logs = work / "cases" / self.tool / name
        disk = work / "servers" / self.tool / name
        for directory in (self.logs, disk):
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)

        self.server = Server(disk, work / "template", visible=[Path(binary).resolve().parent])
        self.project = self.server.directory / self.release["app"]
        shutil.copytree(HERE / "apps" / self.release["app"], self.project)

    def log(self, name, text):
        """Appends to one of the case's logs."""
        with open(self.logs / f"{name}.log", "a") as file:
            file.write(f"{time.strftime('%T')} {text.rstrip()}\n")

    def warren(self, *arguments):
        """Runs a short Warren command, and logs and returns its output."""
        if self.control:
            return ""

        output = self.server.attempt(self.binary, *arguments, cwd=self.project).stdout
        self.log(arguments[0], output)
        return output

    def deploy(self, log):
        """Deploys the project as a user would. Returns the exit code and the output."""
        if not self.control:
            return self.run_tool(log, "deploy")

        earlier = self.server.run("docker", "ps", "--quiet").split()
        code, output = self.run_tool(log, "up", "--detach", "--build")
        if code != 0:
            return code, output

        # Compose doesn't notice that a mounted file has changed, so its user restarts the services
        # that read it.
        if services := self.stale_services(earlier):
            return self.run_tool(log, "restart", *services)
        return code, output

    def stale_services(self, earlier):
        """The services that mount an edited file, and still run in one of the `earlier`
        containers.
        """
        kept = set(earlier) & set(self.server.run("docker", "ps", "--quiet").split())
        if not kept:
            return []

        edited = {str(self.project / name) for name, _, _ in self.release["edits"]}
        services = set()
        for container in json.loads(self.server.run("docker", "inspect", *kept)):
            if any(mount["Source"] in edited for mount in container["Mounts"]):
                services.add(container["Config"]["Labels"]["com.docker.compose.service"])
        return sorted(services)

    def run_tool(self, log, *arguments):
        """Runs a long command of Warren or Compose, and logs it line by line. Returns the exit code
        and the output.
        """
        self.log(log, f"({self.tool} {' '.join(arguments)})")
        variables = ["DOCKER_BUILDKIT=0"] if self.control else []
        command = self.server.command(
            "timeout",
            str(DEPLOY_SECONDS_MAX),
            "env",
            *variables,
            self.binary,
            *arguments,
            cwd=self.project,
        )
        output = ""
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            for line in process.stdout:
                self.log(log, line)
                output += line
        self.log(log, f"(exit code {process.returncode})")
        return process.returncode, output

    def edit(self):
        """Turns the project into the release. Like `git pull`, it replaces files instead of writing
        into them.
        """
        for name, old, new in self.release["edits"]:
            path = self.project / name
            text = path.read_text() if path.exists() else ""
            assert old in text, f"{name} doesn't contain {old!r}"
            path.unlink(missing_ok=True)
            path.write_text(text.replace(old, new) if old else text + new)

    def released(self):
        """Whether the release is in place, going by Docker and the site instead of by Warren."""
        return (
            self.release["sign"]
            in self.server.attempt("sh", "-c", DESCRIBE).stdout + self.site.fetch("/")[1]
        )

    def baseline(self):
        """Brings up the good version."""
        self.server.plug_in()
        self.warren("up", "--detach")
        assert self.deploy("baseline")[0] == 0, "the baseline didn't deploy"
        self.site.trust(self.server)
        self.site.install()
        assert self.site.write("seed-entry")[0], "the baseline takes no writes"
        faults = self.site.faults()
        assert not faults, f"the baseline doesn't work: {faults}"
        assert not self.released(), "the baseline already shows the release's sign"

    def watch_limits(self, output):
        """The minimum and maximum number of seconds to watch a release whose deploy succeeded."""
        minimum = self.release.get("onset", 0) + CALM_SECONDS
        maximum = minimum + self.release.get("start", START_SECONDS)
        if self.control:
            return minimum, maximum

        # A bad release is always watched in full, because it isn't missed until Warren has stopped
        # watching it.
        maximum = max(maximum, announced_watch(output) + CALM_SECONDS)
        if self.watch_seconds is None or self.name.startswith("b"):
            return maximum, maximum
        return max(minimum, self.watch_seconds), maximum

    def watch(self, visitor, output):
        """Waits until the watch is over, or until Warren reports a failure. Returns whether it
        did.
        """
        minimum, maximum = self.watch_limits(output)
        start = time.time()
        while time.time() < start + maximum:
            time.sleep(POLL_SECONDS)
            apps = self.warren("app", "ls")
            if HALTED.search(apps + self.warren("status")) or "failed" in apps.split():
                return True
            if time.time() >= start + minimum and visitor.has_settled():
                break
        return False

    def await_recovery(self, visitor):
        """After a reported failure, gives Warren's rollback or Docker's restart policy time to
        repair the site.
        """
        time.sleep(CALM_SECONDS)
        deadline = time.time() + (START_SECONDS if self.control else RECOVERY_SECONDS_MAX)
        while time.time() < deadline and not self.has_recovered(visitor):
            time.sleep(POLL_SECONDS)

    def has_recovered(self, visitor):
        """Whether there's nothing left to wait for."""
        if not visitor.has_settled():
            return False
        if self.control:
            return True
        if ROLLING_BACK.search(self.warren("status")) or self.released():
            return False
        return not self.site.faults()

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
                return (
                    "stopped"
                    if reported or not released
                    else "harness error: the release did no harm"
                )
            return "reported, left broken" if reported else "missed"
        if not works:
            return "blocked, left broken" if reported else "accepted, but broken"
        if released:
            return "in place, but reported as failed" if reported else "passed"
        return "blocked" if reported else "accepted, but not applied"

    def trial(self):
        """Ships the release while visitors come. The closing checks wait, since Warren would see
        their requests.
        """
        with SteadyVisitor(self.site, self.name, self.log) as visitor:
            time.sleep(LEAD_SECONDS[self.tool])
            self.edit()
            self.log("visitors", "(the release starts)")
            visitor.restart_sequence()
            start = time.time()
            code, output = self.deploy("deploy")
            deployed = time.time()

            reported = code not in (0, 124) or self.watch(visitor, output)
            if reported:
                self.await_recovery(visitor)
            watched = time.time()

        faults = self.site.faults()
        released = self.released()
        return {
            "outcome": self.outcome(reported, not faults, released),
            "person needed": bool(faults),
            **visitor.harm(since=start),
            "data": self.data(["seed-entry", *visitor.acknowledged]),
            "faults": faults,
            "release in place": released,
            "exit code": code,
            "seconds": round(deployed - start),
            "watch": round(watched - deployed),
            "watch option": self.watch_seconds,
        }

    def run(self):
        """Writes result.json and the logs, and removes the server."""
        start = time.time()
        try:
            with self.server:
                try:
                    self.baseline()
                    result = self.trial()
                finally:
                    self.warren("status")
                    self.warren("app", "ls")
                    self.warren("events", "--verbose")
                    self.server.save_logs(self.logs)
        except Exception as error:
            self.log("harness", traceback.format_exc())
            result = {"outcome": f"harness error: {' '.join(str(error).split())[:100]}"}

        result["case seconds"] = round(time.time() - start)
        (self.logs / "result.json").write_text(json.dumps(result, indent=2) + "\n")
        shutil.rmtree(self.server.directory, ignore_errors=True)


if __name__ == "__main__":
    Case(Path(sys.argv[1]), sys.argv[2], sys.argv[3], *map(int, sys.argv[4:])).run()
