"""A throwaway server: its own network, mounts, processes and Docker engine."""

import contextlib
import os
import shutil
import socket
import subprocess
import threading
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
ADDRESS = "192.168.77.2"
GATEWAY = "192.168.77.1"
# QR, RD and RA are set, and RCODE is 3.
NXDOMAIN_FLAGS = b"\x81\x83"


def run(*command, **options):
    """Runs a command on the host and returns its output, or raises with it."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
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


def serve_nxdomain(listener):
    """A name server that knows no names. It returns each query with the flags of an NXDOMAIN response (RFC 1035)."""
    while True:
        query, client = listener.recvfrom(4096)
        listener.sendto(query[:2] + NXDOMAIN_FLAGS + query[4:], client)


class Server:
    """A context manager. The server keeps its disk in `directory`, and starts with the images of `template`."""

    def __init__(self, directory, template=None):
        self.directory = directory
        self.group = f"warren-trial-{os.getpid()}"
        (directory / "docker").mkdir(parents=True, exist_ok=True)
        if template:
            # The engine never writes to the layers of an image, so all servers can share their files.
            run("cp", "-al", template / "docker/overlay2", directory / "docker")
            run("cp", "-a", template / "docker/image", directory / "docker")

    def __enter__(self):
        with open(self.directory / "dockerd.log", "w") as log:
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--mount", "--pid", "--uts", "--mount-proc",
                 "--kill-child", HERE / "boot", self.directory, self.group, GATEWAY],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        if not self.process.stdout.readline():
            raise RuntimeError(f"the server did not boot: see {log.name}")

        self.pid = run("pgrep", "--parent", str(self.process.pid)).strip()
        wait_until("Docker answers", 120, lambda: self.attempt("docker", "version").returncode == 0)
        return self

    def __exit__(self, *_):
        # The end of the first process ends all others in its namespace.
        os.kill(int(self.pid), 9)
        self.process.wait()
        groups = Path("/sys/fs/cgroup")
        for group in [groups / self.group, *groups.glob(f"*/{self.group}")]:
            for directory, _, _ in os.walk(group, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)

    def command(self, *command, cwd="/"):
        """The command line that runs a command on the server."""
        return ["nsenter", "--target", self.pid, "--net", "--mount", "--pid", "--uts", "env", "-i", f"--chdir={cwd}",
                f"HOME={self.directory}/user", f"PATH={os.environ['PATH']}", "LANG=C.UTF-8", *command]

    def run(self, *command, **options):
        """Runs a command that has to succeed."""
        return run(*self.command(*command), **options)

    def attempt(self, *command, cwd="/"):
        """Runs a command that may fail."""
        return subprocess.run(self.command("timeout", "90", *command, cwd=cwd), stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")

    def plug_in(self):
        """Connects the server to the caller's network, which must be a private one."""
        run("ip", "link", "add", "site", "type", "veth", "peer", "name", "eth0", "netns", self.pid)
        run("ip", "-batch", "-", input=f"addr add {GATEWAY}/24 dev site\nlink set site up\nlink set lo up\n")
        self.run("ip", "-batch", "-",
                 input=f"addr add {ADDRESS}/24 dev eth0\nlink set eth0 up\nroute add default via {GATEWAY}\n")

        # Docker forwards look-ups of a stopped service's name. Without a response, they'd stall requests for 10s.
        listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        listener.bind((GATEWAY, 53))
        threading.Thread(target=serve_nxdomain, args=(listener,), daemon=True).start()

    def save_logs(self, destination):
        """Copies the logs of Docker, of the containers that still exist, and of Warren."""
        shutil.copy(self.directory / "dockerd.log", destination)
        for place in ("upper", "user"):
            for log in (self.directory / place).rglob("*.log"):
                shutil.copy(log, destination)

        script = ('docker ps -a; for name in $(docker ps -a --format "{{.Names}}"); '
                  'do echo "== $name"; docker logs -t --tail 150 "$name"; done')
        (destination / "containers.log").write_text(self.attempt("sh", "-c", script).stdout)
