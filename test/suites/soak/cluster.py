"""The cluster as its owner sets it up from a laptop."""

import datetime
import itertools
import json
import os
import re
import subprocess
import time
from pathlib import Path

import internet
from apps import HTTPS_HOST, ORIGINS, App
from machines import Machine
from server import run, wait_until

SSH_CONFIG = """IdentityFile {0}/key
UserKnownHostsFile {0}/known_hosts
StrictHostKeyChecking accept-new
LogLevel ERROR
"""
# The apps' `ports:`.
PORTS = "3000,8000,8080"
# Nodes renew their certificates as often in the soak as they usually do in a year.
CERTIFICATE_LIFE = "15m"
REDIS = ("service", "exec", "queue-redis", "--", "redis-cli")
BACKUP_KEY = re.compile(r"^\S{64}$", re.MULTILINE)
ELECTED = re.compile(r"^(\S+) .*leadership changed.* to=Leader", re.MULTILINE)


class Cluster:
    """Three servers, the apps on them, and a laptop that builds with the Docker of `engine`."""

    def __init__(self, directory, template, binary, engine, group):
        self.directory = directory
        self.template = template
        self.binary = binary
        self.group = group
        self.laptop = directory / "laptop"
        self.backup_key = self.laptop / "backup.key"
        self.servers = directory / "servers"
        self.numbers = itertools.count(1)
        # The servers that are in the apps' DNS records.
        self.machines = []

        self.internet = internet.Internet(directory / "internet")
        self.inbox = internet.Inbox(self.log)
        self.environment = self.prepare_laptop(engine)
        self.apps = {
            name: App(name, self.laptop, self.machines, self.internet.browser_tls, self.log)
            for name in ORIGINS
        }

    def prepare_laptop(self, engine):
        """Returns the environment of the owner's commands."""
        self.servers.mkdir()
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.servers / "key")

        # ssh finds its configuration by the user's ID, whatever HOME says.
        (self.laptop / "bin").mkdir(parents=True)
        (self.laptop / "ssh_config").write_text(SSH_CONFIG.format(self.servers))
        (self.laptop / "bin/ssh").write_text(
            f'#!/bin/sh\nexec /usr/bin/ssh -F {self.laptop}/ssh_config "$@"\n'
        )
        (self.laptop / "bin/ssh").chmod(0o755)

        socket = Path("/proc", engine.pid, "root", "run/docker.sock")
        return {
            "HOME": str(self.laptop),
            "USER": "owner",
            "PATH": f"{self.laptop}/bin:{os.environ['PATH']}",
            "DOCKER_HOST": f"unix://{socket}",
        }

    def log(self, name, text):
        """Appends to one of the soak's logs."""
        with open(self.directory / f"{name}.log", "a") as file:
            file.write(f"{time.strftime('%T')} {text.rstrip()}\n")

    def attempt(self, *arguments, app=None, seconds=720, is_logged=True):
        """Runs a Warren command on the laptop, in an app's directory if there is one."""
        if is_logged:
            self.log("commands", f"$ warren {' '.join(arguments)}")
        done = subprocess.run(
            ["timeout", str(seconds), self.binary, *arguments],
            env=self.environment,
            cwd=app.directory if app else self.laptop,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if is_logged:
            self.log("commands", f"(exit code {done.returncode})\n{done.stdout}{done.stderr}")
        return done

    def warren(self, *arguments, app=None):
        """Runs a command that has to succeed, and returns its standard output."""
        done = self.attempt(*arguments, app=app)
        if done.returncode:
            raise RuntimeError(
                f"`warren {' '.join(arguments)}` exited with {done.returncode}: {done.stderr[-2000:]}"
            )
        return done.stdout

    def volumes(self):
        """The messages of `warren volume ls`."""
        return json.loads(self.attempt("volume", "ls", "--output=json", is_logged=False).stdout)

    def redis_has_marker(self):
        """The shop keeps its orders in SQLite, so they wouldn't show that Redis has come back
        empty.
        """
        return self.warren(*REDIS, "get", "marker").strip() == "kept"

    def last_election(self):
        """When a server last logged that it has become the leader."""
        logs = [path.read_text(errors="replace") for path in self.servers.glob("*.logs/warren.log")]
        latest = max(stamp for log in logs for stamp in ELECTED.findall(log))
        return datetime.datetime.fromisoformat(latest).timestamp()

    def add_server(self, how=("--role=manager",)):
        """Rents a server, sets it up with these options of `node add`, sends visitors there, and
        returns it.
        """
        machine = Machine(next(self.numbers), self.servers, self.template, self.group)
        machine.boot()
        machine.run(f"ufw allow {PORTS}/tcp")
        machine.run(f"echo '{self.internet.acme_certificate.read_text()}' >/etc/ssl/acme.pem")

        self.warren(
            "node",
            "add",
            f"root@{machine.address}",
            *how,
            "--yes",
            "--",
            f"--acme-directory={internet.ACME_DIRECTORY}",
            "--acme-ca=/etc/ssl/acme.pem",
            f"--certificate-life={CERTIFICATE_LIFE}",
        )
        self.machines.append(machine)
        self.publish_records()
        return machine

    def remove_from_dns(self, machine):
        self.machines.remove(machine)
        self.publish_records()

    def publish_records(self):
        self.internet.set_records(HTTPS_HOST, [machine.address for machine in self.machines])

    def set_up(self):
        """Follows the README: servers, apps, HTTPS, backups and notifications."""
        for _ in range(3):
            self.add_server()

        for app in self.apps.values():
            app.check_out()
            options = []
            if app.name == "queue":
                options = [f"--route=web={HTTPS_HOST},tls=auto", f"--on={self.machines[1].name}"]
            self.warren("deploy", *options, app=app)
            app.site.install()
        self.warren(*REDIS, "set", "marker", "kept")

        said = self.warren(
            "backup", "setup", internet.BUCKET, f"--env-file={self.internet.bucket_credentials}"
        )
        self.backup_key.write_text(BACKUP_KEY.search(said).group())
        self.warren("notify", "add", "json", internet.WEBHOOK)
        self.warren("notify", "add", "heartbeat", internet.WEBHOOK)
        wait_until("the first heartbeat", 120, lambda: self.inbox.last_heartbeat)

    def save_state(self):
        """Logs what helps to understand a finding."""
        for command in (
            "status",
            "app ls",
            "node ls",
            "volume ls",
            "backup ls",
            "events --verbose",
        ):
            self.attempt(*command.split(), seconds=60)
        for name in self.apps:
            self.attempt("app", "logs", name, "--tail=50", seconds=60)
