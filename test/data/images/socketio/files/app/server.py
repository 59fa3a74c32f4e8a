"""A Socket.IO server whose sessions live in its own memory."""

import socket

import socketio

server = socketio.Server(async_mode="threading", allow_upgrades=False)
server.on("where", lambda session: socket.gethostname())
app = socketio.WSGIApp(server)
