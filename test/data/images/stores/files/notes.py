"""A site with data, for tests/e2e/apps/visitors.

FAULT lists what it does wrong or unusually, separated by spaces. Its notes are in PostgreSQL if
DB_HOST is set, in files with the fault `uploads`, and otherwise in SQLite.
"""

import http.server
import os
import pathlib
import signal
import socket
import sqlite3
import sys
import threading
import time

import psycopg2

FAULTS = os.environ.get("FAULT", "").split()
VERSION = os.environ["VERSION"]
DB_HOST = os.environ.get("DB_HOST")
DATA = pathlib.Path("/data")
COLUMN = "title" if "renames-column" in FAULTS else "name"
IS_DAMAGED = (DATA / "damaged").exists()
SLOW_START_SECS = 20
MIGRATION_SECS = 120

kept_connection = None
is_migrating = "long-migration" in FAULTS


def connect():
    if not DB_HOST:
        return sqlite3.connect(DATA / "notes.db", timeout=30, isolation_level=None)
    connection = psycopg2.connect(host=DB_HOST, user="postgres", password="secret")
    connection.autocommit = True
    return connection


def query(statement):
    connection = kept_connection or connect()
    try:
        cursor = connection.cursor()
        cursor.execute(statement)
        return [row[0] for row in cursor.fetchall()] if cursor.description else []
    finally:
        if not kept_connection:
            connection.close()


def notes():
    if "uploads" in FAULTS:
        return [path.stem for path in DATA.glob("*.jpg")]
    return query(f"select {COLUMN} from notes")


def add_note(name):
    if "uploads" in FAULTS:
        with open(DATA / f"{name}.jpg", "a") as upload:
            upload.write("photo")
    else:
        query(f"insert into notes values ('{name}')")


def migrate_slowly():
    global is_migrating
    for step in range(MIGRATION_SECS):
        add_note(f"step-{step}")
        time.sleep(1)
    is_migrating = False


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/events":
            return self.send_events()
        if "500" in FAULTS or is_migrating or IS_DAMAGED:
            return self.send(500, VERSION)
        if any(self.path.startswith(fault) for fault in FAULTS):
            return self.send(500, VERSION)
        if "localhost" in FAULTS:
            return self.send(302, "", location="http://localhost:8000/")

        try:
            names = notes()
        except psycopg2.Error as error:
            return self.send(500, str(error))
        self.send(200, " ".join(names) if self.path == "/notes" else VERSION)

    def do_POST(self):
        if "500" in FAULTS or is_migrating:
            return self.send(500, VERSION)
        add_note(self.path.rsplit("/", 1)[1])
        self.send(200, VERSION)

    def send(self, status, body, **headers):
        self.send_response(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def send_events(self):
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        while True:
            self.wfile.write(b"data: tick\n\n")
            time.sleep(1)


def prepare():
    global kept_connection
    if "needs-cache" in FAULTS:
        socket.create_connection(("cache", 8000), timeout=1).close()
    if "uploads" in FAULTS:
        return

    query("create table if not exists notes (name text)")
    if "renames-column" in FAULTS:
        query("alter table notes rename name to title")
    if "ruins" in FAULTS:
        query("delete from notes")
    if "keeps-connection" in FAULTS:
        kept_connection = connect()
    if is_migrating:
        threading.Thread(target=migrate_slowly, daemon=True).start()


if "ignores-sigterm" not in FAULTS:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
time.sleep(SLOW_START_SECS if "slow" in FAULTS else 1)
prepare()
if "calls-peer" in FAULTS:
    socket.create_connection(("peer", 8000), timeout=5).close()
if "exits" in FAULTS:
    sys.exit("the upgrade has failed")

http.server.ThreadingHTTPServer.request_queue_size = 128
if "saves-port" in FAULTS:
    (DATA / "other-port").touch()
address = (
    "127.0.0.1" if "loopback" in FAULTS else "",
    8001 if (DATA / "other-port").exists() else 8000,
)
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
