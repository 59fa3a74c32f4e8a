"""The trial's apps, with their project directories, their visitors and the writes that they've
acknowledged.
"""

import http.client
import random
import shutil
import socket
import urllib.request

from case import DESCRIBE, RELEASES
from server import HERE as TRIAL
from sites import SITES, Visitors

HTTPS_HOST = "shop.example"
ORIGINS = {
    "wordpress": "http://blog.example:8080",
    "gitea": "http://git.example:3000",
    "queue": f"https://{HTTPS_HOST}",
}
# The shop keeps its orders in this directory of a server, where the trial has a volume.
BIND_MOUNT = "/srv/shop"
# Requests per second to each app.
RATE = 1
CONNECT_SECONDS = 2


class Browser(urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
    """Connects to any of a site's addresses, and tries the next if one doesn't accept, as browsers
    do.
    """

    def __init__(self, machines, tls):
        super().__init__()
        self.machines = machines
        self.tls = tls

    def http_open(self, request):
        return self.do_open(
            lambda host, timeout: self.connect(host, timeout, is_tls=False), request
        )

    def https_open(self, request):
        return self.do_open(lambda host, timeout: self.connect(host, timeout, is_tls=True), request)

    def connect(self, host, timeout, is_tls):
        connection = http.client.HTTPConnection(host)
        stream = self.connect_to_any(443 if is_tls else connection.port)
        stream.settimeout(timeout)
        connection.sock = (
            self.tls.wrap_socket(stream, server_hostname=connection.host) if is_tls else stream
        )
        return connection

    def connect_to_any(self, port):
        machines = list(self.machines)
        if not machines:
            raise OSError("the site has no address")
        random.shuffle(machines)
        for machine in machines[:-1]:
            try:
                return socket.create_connection((machine.address, port), CONNECT_SECONDS)
            except OSError:
                pass
        return socket.create_connection((machines[-1].address, port), CONNECT_SECONDS)


class App:
    """One compose project. `machines` is the list of servers in DNS, which the caller keeps
    current.
    """

    def __init__(self, name, directory, machines, tls, log):
        self.name = name
        self.directory = directory / name
        self.machines = machines
        self.tls = tls
        self.site = self.site_at(machines)
        self.visitors = Visitors(
            self.site, RATE, name, lambda _, text: log(f"visitors-{name}", text)
        )

        # The healthy release of the trial that should be running, or None for the original project.
        self.release = None
        # The value of a variable in `env_file`, which Warren stores as a secret.
        self.secret = None
        # Acknowledged writes that were given up by restoring a backup.
        self.abandoned = set()

    def site_at(self, machines):
        return SITES[self.name](ORIGINS[self.name], Browser(machines, self.tls))

    def files(self, *releases):
        """The project's files after these releases, by name. None if their edits conflict."""
        files = {path.name: path.read_text() for path in (TRIAL / "apps" / self.name).iterdir()}
        if self.secret:
            files["app.env"] += f"SESSION_KEY={self.secret}\n"

        edits = [edit for release in releases if release for edit in RELEASES[release]["edits"]]
        for name, old, new in edits:
            text = files.get(name, "")
            if old not in text:
                return None
            files[name] = text.replace(old, new) if old else text + new

        files["compose.yaml"] = files["compose.yaml"].replace("orders:/data", f"{BIND_MOUNT}:/data")
        return files

    def check_out(self, *releases):
        """Writes the project's directory."""
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        for name, text in self.files(*releases).items():
            (self.directory / name).write_text(text)

    def description(self):
        """A text in which a release's sign shows while it's in place. It comes from Docker and the
        site, not Warren.
        """
        script = DESCRIBE.replace("docker ps -q", f"docker ps -q --filter name={self.name}-")
        return (
            "".join(machine.attempt(script).stdout for machine in self.machines)
            + self.site.fetch("/")[1]
        )

    def faults(self):
        """What doesn't work. Every server must serve the front page."""
        for machine in self.machines:
            is_right, status = self.site_at([machine]).read("/")
            if not is_right:
                return [f"/ at {machine.name}: {status}"]
        return self.site.faults()

    def lost_writes(self):
        """The acknowledged writes that the app doesn't have."""
        # A write that's acknowledged while the list is being read may be missing from it.
        acknowledged = set(self.visitors.acknowledged) - self.abandoned
        stored = self.site.stored()
        if stored is None:
            raise RuntimeError(f"{self.name} doesn't list its writes")
        return sorted(name for name in acknowledged if name not in stored)
