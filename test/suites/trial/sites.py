"""The apps as their visitors see them."""

import base64
import http.client
import itertools
import json
import random
import socket
import ssl
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import xmlrpc.client

from server import ADDRESS, wait_until

PASSWORD = "example-password"
LOGIN = {"Authorization": "Basic " + base64.b64encode(f"owner:{PASSWORD}".encode()).decode()}


class Site:
    """An app. `pages` maps paths to text that they must contain. Bots ask for `noise`, whose
    answers don't count.
    """

    timeout_seconds = 15

    def __init__(self, origin=None, *handlers):
        """`origin` is the URL without a path, and `handlers` are those of urllib."""
        self.origin = origin or f"http://{ADDRESS}:{self.port}"
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers)

    def fetch(self, path, body=None, headers=None, timeout=None):
        """Follows redirects. Returns the status, or 0 if there was no answer, and the headers and
        body as text.
        """
        if isinstance(body, dict):
            body = urllib.parse.urlencode(body)
        request = urllib.request.Request(
            self.origin + path,
            body and body.encode(),
            {"User-Agent": "Mozilla/5.0", "Accept": "text/html,*/*", **(headers or {})},
        )
        try:
            with self.opener.open(request, timeout=timeout or self.timeout_seconds) as response:
                return response.status, str(response.headers) + response.read().decode(
                    errors="replace"
                )
        except urllib.error.HTTPError as error:
            return error.code, ""
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)

    def read(self, path):
        """Returns whether the page is right, and its status. A subclass's `write` answers in the
        same way.
        """
        status, text = self.fetch(path)
        return status == 200 and self.pages[path] in text and self.is_complete(text), status or text

    def is_complete(self, text):
        """Whether a page was rendered to its end."""
        return True

    def trust(self, server):
        """Installs the site's private root certificate in the visitors' browser, if it has one."""

    def install(self):
        """Does what the owner does after the first deploy."""
        wait_until("the front page loads", 180, lambda: self.fetch("/")[0] == 200)

    def stored(self):
        """A text with the names of all writes, or None if the site doesn't tell."""
        texts = []
        for page in itertools.count(1):
            status, text = self.fetch(self.listing.format(page=page, offset=100 * (page - 1)))
            if status != 200:
                return None
            if "{" not in self.listing:
                return text

            # A broken site may send its installer instead of a JSON array, for every page without
            # end.
            if not text.rstrip().endswith("]"):
                return None

            texts.append(text)
            if text.rstrip().endswith("\n[]"):
                return "".join(texts)

    def completed(self, name, stored):
        """Whether a write has had its full effect."""
        return name in stored

    def faults(self):
        """Tries every page and a write, and lists what doesn't work."""
        name = f"check-{time.time_ns()}"
        answers = {path: self.read(path) for path in self.pages} | {"write": self.write(name)}
        faults = [f"{what}: {status}" for what, (right, status) in answers.items() if not right]
        if not faults:
            try:
                wait_until(
                    "a write takes effect", 30, lambda: self.completed(name, self.stored() or "")
                )
            except RuntimeError as error:
                faults.append(str(error))
        return faults


class WordPress(Site):
    """A blog, whose author publishes posts."""

    port = 8080
    pages = {
        "/": "Trial blog",
        "/?p=1": "Hello world",
        "/?feed=rss2": "Trial blog",
        "/?s=hello": "Hello world",
        "/wp-content/themes/twentytwentyone/style.css": "Theme Name",
    }
    noise = ["/wp-login.php", "/phpmyadmin/index.php"]
    listing = (
        "/?rest_route=/wp/v2/posts&per_page=100&offset={offset}&orderby=id&order=asc&_fields=title"
    )

    def is_complete(self, text):
        # After a fatal error in the middle of a page, PHP has already sent the status 200.
        return all(f"</{root}>" in text for root in ("html", "rss") if f"<{root} " in text)

    def install(self):
        super().install()
        form = {
            "weblog_title": "Trial blog",
            "user_name": "owner",
            "admin_email": "owner@example.com",
            "admin_password": PASSWORD,
            "admin_password2": PASSWORD,
        }
        self.fetch("/wp-admin/install.php?step=2", form, timeout=120)

    def write(self, name):
        call = xmlrpc.client.dumps(
            (1, "owner", PASSWORD, {"post_title": name, "post_status": "publish"}), "wp.newPost"
        )
        status, text = self.fetch("/xmlrpc.php", call, {"Content-Type": "text/xml"})
        return status == 200 and "<params>" in text, status or text


class Gitea(Site):
    """A forge with one repository, in which issues are opened."""

    port = 3000
    pages = {
        "/": "Gitea",
        "/explore/repos": "/owner/notes",
        "/owner/notes": "README.md",
        "/owner/notes/issues": "issue-list",
        "/assets/img/logo.svg": "<svg",
    }
    noise = ["/user/login", "/wp-login.php"]
    issues = "/api/v1/repos/owner/notes/issues"
    listing = issues + "?limit=50&page={page}"

    def install(self):
        super().install()
        form = {
            "user_name": "owner",
            "email": "owner@example.com",
            "password": PASSWORD,
            "retype": PASSWORD,
        }
        self.fetch("/user/sign_up", form, timeout=60)
        self.fetch("/api/v1/user/repos", {"name": "notes", "auto_init": "true"}, LOGIN, timeout=60)

    def write(self, name):
        status, text = self.fetch(self.issues, {"title": name}, LOGIN)
        return status == 201, status or text


class Queue(Site):
    """A shop, whose worker sends a receipt for each order."""

    port = 8000
    pages = {"/": "Trial shop", "/orders": '"orders"'}
    noise = ["/rq/", "/wp-login.php"]
    listing = "/orders"

    def write(self, name):
        status, text = self.fetch("/orders", {"item": name})
        return status == 201, status or text

    def completed(self, name, stored):
        return f"receipt for {name}" in stored


class Miniflux(Site):
    """A feed reader, whose owner adds categories from an app. There are no feeds, since there's no
    internet.
    """

    port = 8080
    pages = {
        "/": "Miniflux",
        "/v1/me": '"owner"',
        "/v1/categories": "seed-entry",
        "/v1/entries": '"total"',
    }
    noise = ["/robots.txt", "/wp-login.php"]
    listing = "/v1/categories"

    def fetch(self, path, body=None, headers=None, timeout=None):
        if path.startswith("/v1/"):
            headers = LOGIN | (headers or {})
        return super().fetch(path, body, headers, timeout)

    def write(self, name):
        status, text = self.fetch(
            "/v1/categories", json.dumps({"title": name}), {"Content-Type": "application/json"}
        )
        return status == 201, status or text


class Bookings(Site):
    """A studio's booking form, behind its own Caddy. Visitors verify the certificate."""

    pages = {"/": "Trial studio", "/bookings": "seed-entry"}
    noise = ["/.env", "/wp-login.php"]
    listing = "/bookings"

    def __init__(self):
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        super().__init__("https://bookings.example", ServerHandler(self.tls))

    def trust(self, server):
        script = "for id in $(docker ps -q); do docker exec $id cat /data/caddy/pki/authorities/local/root.crt; done"

        def read_root():
            return server.attempt("sh", "-c", f"{script} 2>/dev/null").stdout

        wait_until("Caddy has a root certificate", 60, lambda: "END CERTIFICATE" in read_root())
        self.tls.load_verify_locations(cadata=read_root())

    def write(self, name):
        status, text = self.fetch("/bookings", {"name": name})
        return status == 201, status or text


class ServerHandler(urllib.request.HTTPSHandler):
    """Sends HTTPS requests for any hostname to the server, since there's no DNS."""

    def __init__(self, tls):
        super().__init__()
        self.tls = tls

    def https_open(self, request):
        return self.do_open(self.connect, request)

    def connect(self, host, timeout):
        connection = http.client.HTTPConnection(host)
        stream = socket.create_connection((ADDRESS, 443), timeout)
        connection.sock = self.tls.wrap_socket(stream, server_hostname=connection.host)
        return connection


SITES = {
    "wordpress": WordPress,
    "gitea": Gitea,
    "queue": Queue,
    "miniflux": Miniflux,
    "bookings": Bookings,
}


class Visitors:
    """While entered, sends about `rate` requests a second: 70% pages, 15% writes and 15% noise."""

    def __init__(self, site, rate, seed, log):
        self.site, self.rate, self.log = site, rate, log
        self.random = random.Random(seed)
        self.acknowledged = []
        self.requests = []
        self.writes = []
        self.over = threading.Event()
        self.threads = [threading.Thread(target=self.arrive)]

    def __enter__(self):
        self.threads[0].start()
        return self

    def __exit__(self, *_):
        self.over.set()
        for thread in self.threads:
            thread.join()

    def arrive(self):
        """Visitors don't wait for each other."""
        for number in itertools.count():
            if self.over.wait(self.random.uniform(0, 2 / self.rate)):
                return
            targets = {
                "page": list(self.site.pages),
                "write": [f"entry-{number:05}"],
                "noise": self.site.noise,
            }
            [kind] = self.random.choices(list(targets), (70, 15, 15))
            self.threads.append(
                threading.Thread(target=self.visit, args=(kind, self.random.choice(targets[kind])))
            )
            self.threads[-1].start()

    def visit(self, kind, target):
        """Makes one request and records it. Returns whether the response was right."""
        start = time.time()
        if kind == "noise":
            right, status = True, self.site.fetch(target)[0]
        else:
            right, status = self.site.write(target) if kind == "write" else self.site.read(target)
            self.requests.append((start, right))

        if kind == "write":
            self.writes.append((start, right))
            if right:
                self.acknowledged.append(target)
        self.log(
            "visitors",
            f"{'ok' if right else 'FAILED'} {kind} {target} {status} {time.time() - start:.2f}s",
        )
        return right
