"""Rented servers on one network, with disks that survive a reboot. See test/helpers/boot-server."""

import contextlib
import fcntl
import os
import struct
import subprocess
from pathlib import Path

from server import BOOT_SERVER, GATEWAY, remove_cgroups, run, wait_until

DISK_SIZE = "12G"
BOOT_SECONDS_MAX = 180
# From linux/ext4.h. The file system writes nothing more. A last journal commit would record the
# size of files whose data is dropped, which a machine without power can't do.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class Machine:
    """A server with systemd, sshd, ufw and Docker, which has the images of `template`."""

    def __init__(self, number, directory, template, group):
        self.name = f"m{number}"
        self.address = f"{GATEWAY.rpartition('.')[0]}.{10 + number}"
        self.hardware_address = f"02:00:00:00:00:{number:02x}"
        self.directory = directory
        self.group = group
        self.disk = directory / self.name
        self.disk_image = directory / f"{self.name}.img"
        self.process = None

        self.disk.mkdir()
        run("truncate", "--size", DISK_SIZE, self.disk_image)
        run("mkfs.ext4", "-q", self.disk_image)
        run("mount", "-o", "loop", self.disk_image, self.disk)
        (self.disk / "docker").mkdir()
        run(
            "cp",
            "-a",
            template / "docker/overlay2",
            template / "docker/image",
            self.disk / "docker",
        )

        (self.disk / "upper/etc").mkdir(parents=True)
        (self.disk / "upper/etc/resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        run("umount", self.disk)

    def boot(self):
        """Powers it on, with a new kernel network state, and waits until Docker is up."""
        run("mount", "-o", "loop", self.disk_image, self.disk)
        run("ip", "netns", "add", self.name)
        run(
            "ip",
            "link",
            "add",
            self.name,
            "up",
            "master",
            "switch",
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "address",
            self.hardware_address,
            "netns",
            self.name,
        )
        run(
            "ip",
            "-netns",
            self.name,
            "-batch",
            "-",
            input=f"link set lo up\nlink set eth0 up\naddr add {self.address}/24 dev eth0\n"
            f"route add default via {GATEWAY}\n",
        )

        with open(self.directory / f"{self.name}.boot.log", "a") as log:
            self.process = subprocess.Popen(
                [
                    "nsenter",
                    f"--net=/run/netns/{self.name}",
                    BOOT_SERVER,
                    self.directory,
                    self.name,
                    self.group,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        wait_until(f"{self.name} has booted", BOOT_SECONDS_MAX, self.has_booted)

    def has_booted(self):
        """Until systemd runs, a command might still see this machine's files and Docker."""
        init = self.init()
        try:
            if not init or Path(f"/proc/{init}/comm").read_text().strip() != "systemd":
                return False
        except OSError:
            # That was one of the commands that prepare the boot, and it has exited.
            return False
        return self.attempt("systemctl is-active docker").returncode == 0

    def init(self):
        """The ID of its first process, or "" if it has none."""
        children = subprocess.run(
            ["pgrep", "--parent", str(self.process.pid)], stdout=subprocess.PIPE, text=True
        )
        return children.stdout.strip()

    def shut_down(self):
        """Lets systemd stop every service first."""
        self.attempt("systemctl poweroff")
        self.process.wait(timeout=BOOT_SECONDS_MAX)
        self.release()

    def cut_power(self):
        """Nothing gets to say goodbye, and what wasn't synced is lost."""
        run("ip", "link", "set", self.name, "down")
        os.kill(int(self.init()), 9)

        disk = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(disk)

        self.process.wait()
        self.release()

    def repair_redis_logs(self):
        """Does an operator's `redis-check-aof --fix` while the power is off, and returns how many
        bytes it has cut off each log.

        ext4 can commit the size of a file before its last append. Redis refuses the zeros that a
        power cut then leaves, with or without Warren. Any other damage stays, and is a finding.
        """
        run("mount", "-o", "loop", self.disk_image, self.disk)
        repaired = {}
        for log in self.disk.glob("docker/volumes/*/_data/appendonlydir/*.incr.aof"):
            content = log.read_bytes()
            intact = content.rstrip(b"\0")
            # A log with nothing but zeros has lost more than its last append.
            if intact and intact != content:
                os.truncate(log, len(intact))
                repaired[log.relative_to(self.disk)] = len(content) - len(intact)
        run("umount", self.disk)
        return repaired

    def release(self):
        """Removes what `boot` has created."""
        self.process = None
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)
        run("umount", self.disk)
        remove_cgroups(f"{self.group}/{self.name}.server")

    def attempt(self, script, seconds=180):
        """Runs a shell script on its console, as root. Unlike ssh, that works whatever the network
        does.
        """
        command = [
            "nsenter",
            "--target",
            self.init(),
            "--all",
            "env",
            "-i",
            "HOME=/root",
            "LANG=C.UTF-8",
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin",
            "timeout",
            str(seconds),
            "sh",
            "-c",
            script,
        ]
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )

    def run(self, script, seconds=180):
        """Runs a script that has to succeed, and returns its output."""
        done = self.attempt(script, seconds)
        if done.returncode:
            raise RuntimeError(
                f"`{script}` exited with {done.returncode} on {self.name}: {done.stdout[-2000:]}"
            )
        return done.stdout


def create_switch():
    """Creates the servers' network. The caller's network and mounts must be private ones."""
    run("mount", "--mkdir", "-t", "tmpfs", "netns", "/run/netns")
    run(
        "ip",
        "-batch",
        "-",
        input=f"link set lo up\nlink add switch up address 02:00:00:00:00:fe type bridge\n"
        f"addr add {GATEWAY}/24 dev switch\n",
    )


@contextlib.contextmanager
def isolated(machine):
    """Cuts a machine off from the other servers. Visitors still reach it."""
    run(
        "nft",
        "-f",
        "-",
        input=f"""table bridge partition {{
        chain forward {{
            type filter hook forward priority 0
            iifname {machine.name} drop
            oifname {machine.name} drop
        }}
    }}
    """,
    )
    yield
    run("nft", "delete", "table", "bridge", "partition")
