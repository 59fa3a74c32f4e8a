#!/usr/bin/python3
"""A shop whose faults are set by environment variables, for tests/e2e/traffic/verdicts.rs.

STATUS    the status of every response but the smoke test's, so that the request analysis has to find the fault
AFTER     the seconds from the first request until STATUS applies
CHECKOUT  "broken": /checkout raises an exception
"""

import os
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

first_request = None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        try:
            status = self.handle_path()
        except AttributeError as error:
            self.log_error("AttributeError: %s", error)
            status = 500
        self.send_response_only(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def handle_path(self):
        global first_request
        if self.headers["user-agent"] == "warren-smoke-test":
            return 200
        first_request = first_request or time.monotonic()
        if self.path == "/boom":
            return 500
        if "STATUS" in os.environ and time.monotonic() - first_request >= int(
            os.getenv("AFTER", "0")
        ):
            return int(os.environ["STATUS"])
        if self.path.startswith("/checkout") and os.getenv("CHECKOUT") == "broken":
            return self.total
        time.sleep(0.02)
        return 200


ThreadingHTTPServer((os.environ["WARREN_ADDRESS"], 8080), Handler).serve_forever()
