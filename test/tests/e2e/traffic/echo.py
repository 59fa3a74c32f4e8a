#!/usr/bin/python3
"""An upstream for other_proxies.rs. It responds with the head it received, or with an unusual
response.
"""

import os
import socketserver

OK = b"HTTP/1.1 200 OK\r\n"
UNUSUAL = {
    b"/many-headers": OK
    + b"".join(b"x-%d: 1\r\n" % n for n in range(150))
    + b"content-length: 2\r\n\r\nok",
    b"/large-header": OK + b"set-cookie: a=" + b"b" * 3000 + b"\r\ncontent-length: 2\r\n\r\nok",
    b"/folded": OK + b"x: 1\r\n 2\r\ncontent-length: 2\r\n\r\nok",
    b"/space-before-colon": OK + b"x : 1\r\ncontent-length: 2\r\n\r\nok",
    b"/latin-1": OK
    + b"content-disposition: attachment; filename=\xe4\r\ncontent-length: 2\r\n\r\nok",
    b"/no-reason": b"HTTP/1.1 200\r\ncontent-length: 2\r\n\r\nok",
    b"/bare-lf": b"HTTP/1.1 200 OK\ncontent-length: 2\n\nok",
    b"/until-close": b"HTTP/1.0 200 OK\r\n\r\nok",
    b"/status-999": b"HTTP/1.1 999 Odd\r\ncontent-length: 2\r\n\r\nok",
    b"/no-content": b"HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n",
    b"/two-lengths": OK + b"content-length: 2\r\ncontent-length: 3\r\n\r\nok",
    b"/garbage": b"hello\r\n\r\n",
}


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        head = b""
        while (line := self.rfile.readline()).strip():
            head += line
        if head:
            echo = OK + b"connection: close\r\ncontent-length: %d\r\n\r\n" % len(head) + head
            self.wfile.write(UNUSUAL.get(head.split()[1], echo))


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer((os.environ["WARREN_ADDRESS"], 8080), Handler).serve_forever()
