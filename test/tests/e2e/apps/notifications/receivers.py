"""An HTTP server and a mail server that append what they accept to a file, as one JSON object per
line.

    receivers.py ADDRESS DIRECTORY

While DIRECTORY/down exists, POST requests get a 503. Mail needs STARTTLS and a login.
"""

import email
import email.policy
import http.server
import json
import ssl
import sys
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

address, directory = sys.argv[1], Path(sys.argv[2])


def record(path, body):
    with open(directory / "received", "a") as file:
        file.write(json.dumps({"path": path, "body": body}) + "\n")


class Webhooks(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        is_down = self.command == "POST" and (directory / "down").exists()
        if not is_down:
            record(self.path, body)
        self.send_response(503 if is_down else 200)
        self.end_headers()

    do_GET = do_POST


class Mailbox:
    async def handle_DATA(self, _server, _session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        record(",".join(envelope.rcpt_tos), f"{message['subject']}\n{message.get_content()}")
        return "250 OK"


def authenticate(_server, _session, _envelope, _mechanism, login):
    return AuthResult(success=login == (b"ann@shop.example", b"p#ss/w@rd"), handled=False)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(directory / "certificate.pem", directory / "key.pem")
Controller(
    Mailbox(),
    address,
    587,
    tls_context=tls,
    require_starttls=True,
    auth_required=True,
    authenticator=authenticate,
    ready_timeout=60,
).start()
http.server.ThreadingHTTPServer((address, 8080), Webhooks).serve_forever()
