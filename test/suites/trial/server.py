"""A throwaway server that only runs Docker. See test/helpers/boot-server."""

import contextlib
import os
import shutil
import socket
import subprocess
import threading
import time
import uuid
from pathlib import Path

HERE = Path(__file__).resolve().parent
BOOT_SERVER = HERE.parents[1] / "helpers/boot-server"
ADDRESS = "192.168.77.2"
GATEWAY = "192.168.77.1"
# QR, RD and RA are set, and RCODE is 3.
NXDOMAIN_FLAGS = b"\x81\x83"


def run(*command, **options):
    """Runs a command on the host and returns its output, or raises with it."""
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options
    )
    if done.returncode:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout[-2000:]}")
    return done.stdout


def wait_until(what, seconds, condition):
    """Polls the condition until it holds."""
    deadline = time.time() + seconds
    while not condition():
        if time.time() > deadline:
            raise RuntimeError(f"waited {seconds} s in vain until {what}")
        time.sleep(1)


def remove_cgroups(name):
    """Removes a cgroup without processes, and those below it, from every hierarchy."""
    groups = Path("/sys/fs/cgroup")
    for group in [groups / name, *groups.glob(f"*/{name}")]:
        for directory, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)


def serve_nxdomain(listener):
    """A name server that knows no names. It returns each query with the flags of an NXDOMAIN
    response (RFC 1035).
    """
    while True:
        query, client = listener.recvfrom(4096)
        listener.sendto(query[:2] + NXDOMAIN_FLAGS + query[4:], client)


class Server:
    """A context manager for a server that shares `directory` with this machine, and keeps its data
    there.

    It starts with the images of `template`, and can read the directories in `visible`.
    """

    def __init__(self, directory, template=None, visible=()):
        self.directory = directory
        self.visible = visible
        self.group = f"warren-trial-{uuid.uuid4()}"
        for name in ("docker", "user"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        if template:
            # The engine never writes to the layers of an image, so all servers can share their
            # files.
            run("cp", "-al", template / "docker/overlay2", directory / "docker")
            run("cp", "-a", template / "docker/image", directory / "docker")

    def __enter__(self):
        try:
            self.boot()
        except RuntimeError:
            self.__exit__()
            raise
        return self

    def boot(self):
        with open(self.directory / "dockerd.log", "w") as log:
            self.process = subprocess.Popen(
                [
                    "setpriv",
                    "--pdeathsig",
                    "KILL",
                    "unshare",
                    "--net",
                    BOOT_SERVER,
                    "--bare",
                    self.directory,
                    "server",
                    self.group,
                    *self.visible,
                ],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        if not self.process.stdout.readline():
            raise RuntimeError(f"the server did not boot: see {log.name}")

        self.pid = run("pgrep", "--parent", str(self.process.pid)).strip()
        self.run("sh", "-c", f"rm -f /etc/resolv.conf; echo nameserver {GATEWAY} >/etc/resolv.conf")
        wait_until("Docker answers", 120, lambda: self.attempt("docker", "version").returncode == 0)

    def __exit__(self, *_):
        # The end of the first process ends all others in its namespace.
        subprocess.run(["pkill", "-KILL", "--parent", str(self.process.pid)])
        self.process.wait()
        remove_cgroups(self.group)

    def command(self, *command, cwd="/"):
        """The command line that runs a command on the server."""
        return [
            "nsenter",
            "--target",
            self.pid,
            "--all",
            "env",
            "-i",
            f"--chdir={cwd}",
            f"HOME={self.directory}/user",
            f"PATH={os.environ['PATH']}",
            "LANG=C.UTF-8",
            *command,
        ]

    def run(self, *command, **options):
        """Runs a command that has to succeed."""
        return run(*self.command(*command), **options)

    def attempt(self, *command, cwd="/"):
        """Runs a command that may fail."""
        return subprocess.run(
            self.command("timeout", "90", *command, cwd=cwd),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )

    def plug_in(self):
        """Connects the server to the caller's network, which must be a private one."""
        run("ip", "link", "add", "site", "type", "veth", "peer", "name", "eth0", "netns", self.pid)
        run(
            "ip",
            "-batch",
            "-",
            input=f"addr add {GATEWAY}/24 dev site\nlink set site up\nlink set lo up\n",
        )
        self.run(
            "ip",
            "-batch",
            "-",
            input=f"addr add {ADDRESS}/24 dev eth0\nlink set eth0 up\nroute add default via {GATEWAY}\n",
        )

        # Docker forwards look-ups of a stopped service's name. Without a response, they'd stall
        # requests for 10s.
        listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        listener.bind((GATEWAY, 53))
        threading.Thread(target=serve_nxdomain, args=(listener,), daemon=True).start()

    def go_offline(self):
        """Gives the server an address and a default route, on which all traffic is refused."""
        self.run(
            "ip",
            "-batch",
            "-",
            input=f"link add eth0 up type veth peer name gateway\nlink set gateway up\n"
            f"addr add {ADDRESS}/24 dev eth0\nroute add default via {GATEWAY}\n",
        )
        self.run(
            "nft",
            "add table ip offline; "
            "add chain ip offline output { type filter hook output priority 0; }; "
            "add rule ip offline output oifname eth0 reject",
        )

    def save_logs(self, destination):
        """Copies the logs of Docker, of the containers that still exist, and of Warren."""
        shutil.copy(self.directory / "dockerd.log", destination)
        for place in ("warren", "user"):
            for log in (self.directory / place).rglob("*.log"):
                shutil.copy(log, destination)

        script = (
            'docker ps -a; for name in $(docker ps -a --format "{{.Names}}"); '
            'do echo "== $name"; docker logs -t --tail 150 "$name"; done'
        )
        (destination / "containers.log").write_text(self.attempt("sh", "-c", script).stdout)
