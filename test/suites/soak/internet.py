"""What the cluster uses of the internet: DNS, a certificate authority, a bucket and a webhook."""

import http.server
import json
import os
import signal
import socket
import ssl
import subprocess
import threading
import time

from server import GATEWAY, run, wait_until

ACME_DIRECTORY = f"https://{GATEWAY}:14000/dir"
ACME_ROOT = f"https://{GATEWAY}:15000/roots/0"
BUCKET_PORT = 8333
BUCKET = f"s3:http://{GATEWAY}:{BUCKET_PORT}/soak"
WEBHOOK_PORT = 8099
WEBHOOK = f"http://{GATEWAY}:{WEBHOOK_PORT}"


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex((GATEWAY, port)) == 0


class Internet:
    """Runs dnsmasq, Pebble and rclone in `directory`, until the soak's first process exits."""

    def __init__(self, directory):
        self.directory = directory
        self.acme_certificate = directory / "acme.pem"
        self.bucket_credentials = directory / "s3.env"
        directory.mkdir()

        self.dns = self.start_dns()
        self.start_acme()
        self.start_bucket()
        for port in (53, 14000, 15000, BUCKET_PORT):
            wait_until(
                f"something listens on port {port}", 120, lambda port=port: is_listening(port)
            )

        root = run(
            "curl",
            "--silent",
            "--fail",
            "--noproxy",
            "*",
            "--cacert",
            self.acme_certificate,
            ACME_ROOT,
        )
        self.browser_tls = ssl.create_default_context(cadata=root)

    def start(self, name, *command, **variables):
        with open(self.directory / f"{name}.log", "w") as log:
            return subprocess.Popen(
                command,
                cwd=self.directory,
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def start_dns(self):
        """Names that aren't in the file `hosts` don't exist."""
        (self.directory / "hosts").touch()
        return self.start(
            "dns",
            "dnsmasq",
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            f"--addn-hosts={self.directory}/hosts",
            "--address=/#/",
        )

    def start_acme(self):
        run(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            "/CN=acme",
            "-keyout",
            "acme.key",
            "-addext",
            f"subjectAltName=IP:{GATEWAY}",
            "-addext",
            "basicConstraints=CA:FALSE",
            "-out",
            self.acme_certificate,
            cwd=self.directory,
        )
        settings = {
            "listenAddress": ":14000",
            "managementListenAddress": ":15000",
            "certificate": "acme.pem",
            "privateKey": "acme.key",
            "httpPort": 80,
            "tlsPort": 443,
        }
        (self.directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
        self.start(
            "pebble",
            "pebble",
            "-config",
            "pebble.json",
            "-dnsserver",
            f"{GATEWAY}:53",
            PEBBLE_VA_NOSLEEP="1",
        )

    def start_bucket(self):
        self.bucket_credentials.write_text(
            "AWS_ACCESS_KEY_ID=soak\nAWS_SECRET_ACCESS_KEY=example\n"
        )
        (self.directory / "buckets/soak").mkdir(parents=True)

        # The cluster tests' SeaweedFS keeps half a core busy even when it's idle.
        self.start(
            "bucket",
            "rclone",
            "serve",
            "s3",
            f"--addr={GATEWAY}:{BUCKET_PORT}",
            "--auth-key=soak,example",
            "buckets",
        )

    def set_records(self, host, addresses):
        """Replaces all records with a hostname's addresses."""
        (self.directory / "hosts").write_text(
            "".join(f"{address} {host}\n" for address in addresses)
        )
        self.dns.send_signal(signal.SIGHUP)


class Inbox:
    """Receives Warren's JSON notifications and heartbeats."""

    def __init__(self, log):
        self.log = log
        self.messages = []
        self.last_heartbeat = 0
        inbox = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                inbox.last_heartbeat = time.time()
                self.accept()

            def do_POST(self):
                inbox.add(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.accept()

            def accept(self):
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        server = http.server.ThreadingHTTPServer((GATEWAY, WEBHOOK_PORT), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def add(self, message):
        self.log("notifications", f"{message['id']} {message['title']}\n{message['text']}")

        # Delivery is at least once.
        if all(known["id"] != message["id"] for known in self.messages):
            self.messages.append(message | {"received": time.time()})

    def since(self, start, *kinds):
        """The messages of these kinds that have arrived since then."""
        return [
            message
            for message in self.messages
            if message["received"] >= start and message["kind"] in kinds
        ]

    def open_problems(self, at=float("inf")):
        """What someone who reads all messages takes to be broken at that time, as (subject,
        text).
        """
        problems = []
        for message in self.since(0, "problem", "cleared"):
            if message["received"] > at:
                break
            for problem in message["problems"]:
                named = (problem["subject"], problem["text"])
                if message["kind"] == "problem":
                    problems.append(named)
                else:
                    problems.remove(named)
        return problems

    def times_announced(self, subject, words):
        """How many problems of a subject had these words."""
        problems = [
            problem for message in self.since(0, "problem") for problem in message["problems"]
        ]
        return sum(
            problem["subject"] == subject and words in problem["text"] for problem in problems
        )
