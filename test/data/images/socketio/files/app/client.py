"""Opens 40 long-polling sessions, and prints how many work and how many servers they reached."""

import os
import sys

import socketio

servers = []
for _ in range(40):
    client = socketio.Client(reconnection=False)
    try:
        client.connect(sys.argv[1], transports=["polling"], wait_timeout=20)
        servers.extend({client.call("where", timeout=20) for _ in range(3)})
    except socketio.exceptions.SocketIOError as error:
        print(repr(error), file=sys.stderr)
        break
print(len(servers), "sessions on", len(set(servers)), "servers", flush=True)
# The polling threads would keep the process alive.
os._exit(0)
