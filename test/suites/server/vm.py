"""A server in QEMU, which is only reachable as a rented one is: through its firewall."""

import os
import shlex
import socket
import subprocess
import time
import urllib.request

# Emulation is about ten times slower than the real machine.
TIMEOUT_SECONDS = 900
FORWARDED_PORTS = (22, 80, 8000)
# Under emulation, the kernel would distrust the TSC and use a clock that's slow to read.
KERNEL_ARGUMENTS = "root=/dev/vda ro console=ttyS0 quiet tsc=reliable mitigations=off"


class Failure(Exception):
    """The server didn't do what it should."""


def require(condition, problem):
    if not condition:
        raise Failure(problem)


def wait_until(what, check):
    """Calls `check` until it no longer raises, and returns its result."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return check()
        except (Failure, OSError) as error:
            require(
                time.monotonic() < deadline,
                f"{what}: not within {TIMEOUT_SECONDS}s; last seen: {error}",
            )
        time.sleep(3)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Server:
    """`base` is the output of build-disk. `work` has the server's own `disk.img`, and `files.img`
    for /mnt.
    """

    def __init__(self, base, work):
        self.base = base
        self.work = work
        self.ports = {port: free_port() for port in FORWARDED_PORTS}
        self.qemu = None

    def boot(self):
        # A machine that is itself a VM often has a /dev/kvm on which guests don't boot.
        accelerator = ["-accel", "tcg,thread=multi", "-cpu", "Westmere"]
        if os.environ.get("KVM"):
            accelerator = ["-accel", "kvm", "-cpu", "host"]
        forwards = ",".join(
            f"hostfwd=tcp:127.0.0.1:{outer}-:{inner}" for inner, outer in self.ports.items()
        )

        self.qemu = subprocess.Popen(
            [
                self.base / "qemu",
                *accelerator,
                "-smp",
                "2",
                "-m",
                "4G",
                "-nodefaults",
                "-display",
                "none",
                "-no-reboot",
                "-serial",
                f"file:{self.work}/console.log",
                "-kernel",
                self.base / "vmlinuz",
                "-initrd",
                self.base / "initrd.img",
                "-append",
                KERNEL_ARGUMENTS,
                "-drive",
                f"file={self.work}/disk.img,format=raw,if=virtio,cache=unsafe",
                "-drive",
                f"file={self.work}/files.img,format=raw,if=virtio,readonly=on",
                "-netdev",
                f"user,id=uplink,{forwards}",
                "-device",
                "virtio-net-pci,netdev=uplink,romfile=",
            ],
            stdin=subprocess.DEVNULL,
        )

        wait_until("SSH responds", lambda: self.output("true"))
        self.output("mount -o ro /dev/vdb /mnt")

    def reboot(self):
        self.attempt("systemctl reboot")
        self.qemu.wait(TIMEOUT_SECONDS)
        self.boot()

    def cut_power(self):
        """Loses the server's memory, and with it every write that hasn't reached the disk."""
        self.qemu.kill()
        self.qemu.wait()

    def ssh_command(self):
        options = [
            "BatchMode=yes",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "LogLevel=ERROR",
            "ConnectTimeout=30",
            "ControlMaster=auto",
            "ControlPersist=600",
            "ControlPath=ssh.sock",
        ]
        command = ["ssh", "-F", "none", "-i", str(self.base / "key"), "-p", str(self.ports[22])]
        return command + [f"-o{option}" for option in options] + ["root@127.0.0.1"]

    def attempt(self, command, stdin=""):
        """Runs a shell command as root. The result's `stdout` includes standard error."""
        # A socket's path is limited to about 100 bytes, so SSH gets a relative one.
        return subprocess.run(
            [*self.ssh_command(), f"exec 2>&1; set -e; {command}"],
            cwd=self.work,
            input=stdin,
            text=True,
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def output(self, command, stdin=""):
        """Like `attempt`, for a command that must succeed. Returns its output."""
        result = self.attempt(command, stdin)
        require(
            result.returncode == 0,
            f"`{command}` exited with {result.returncode}: {result.stdout}{result.stderr}",
        )
        return result.stdout

    def type(self, command, status=0):
        """Runs a command that a user would type, checks its exit status, and shows and returns its
        output.
        """
        print(f"$ {command}", flush=True)
        result = self.attempt(command)
        print(result.stdout + result.stderr, flush=True)
        require(
            result.returncode == status,
            f"`{command}` exited with {result.returncode}, not {status}",
        )
        return result.stdout

    def write(self, path, text):
        self.output(f"install -D -m 644 /dev/stdin {shlex.quote(path)}", text)

    def get(self, port, path, host="localhost"):
        """The body of a successful HTTP response to a visitor."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.ports[port]}{path}", headers={"Host": host}
        )
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(request, timeout=20) as response:
            return response.read().decode()
