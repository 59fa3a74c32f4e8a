"""Keeps a ledger in /data: `ledger.py write|check postgres|mariadb|sqlite|lmdb`.

Transaction N adds row N, and sets one of the first ten rows to N. `write` prints each N once it's
committed. `check` fails unless the data is exactly what some transaction has left, and prints that
N.
"""

import glob
import itertools
import os
import sqlite3
import subprocess
import sys
import time

import lmdb
import psycopg2
import pymysql


def changes(number):
    value = f"{number:08}" * 100
    return {number + 10: value, number % 10: value}


def serve(command, connect):
    server = subprocess.Popen(command, stdout=sys.stderr)
    while server.poll() is None:
        try:
            return connect()
        except (psycopg2.OperationalError, pymysql.OperationalError):
            time.sleep(0.1)
    sys.exit("the server has exited")


class Sql:
    def __init__(self, connection, *settings):
        self.connection = connection
        self.cursor = connection.cursor()
        for statement in [
            *settings,
            "create table if not exists ledger (id integer primary key, value text)",
        ]:
            self.cursor.execute(statement)

    def commit(self, rows):
        for key, value in rows.items():
            self.cursor.execute(f"delete from ledger where id = {key}")
            self.cursor.execute(f"insert into ledger values ({key}, '{value}')")
        self.connection.commit()

    def read(self):
        self.cursor.execute("select id, value from ledger")
        return dict(self.cursor.fetchall())


class Lmdb:
    """Writes through a map that it never syncs, so that no timestamp shows the changes."""

    def __init__(self):
        self.store = lmdb.open(
            "/data", map_size=64 << 20, writemap=True, sync=False, metasync=False
        )

    def commit(self, rows):
        with self.store.begin(write=True) as transaction:
            for key, value in rows.items():
                transaction.put(str(key).encode(), value.encode())

    def read(self):
        with self.store.begin() as transaction:
            return {int(key): value.decode() for key, value in transaction.cursor()}


def postgres():
    programs = glob.glob("/usr/lib/postgresql/*/bin")[0]
    if not os.listdir("/data"):
        subprocess.run(
            [f"{programs}/initdb", "--data-checksums", "/data"], stdout=sys.stderr, check=True
        )
    command = [f"{programs}/postgres", "-D", "/data", "-k", "/tmp"]
    return Sql(serve(command, lambda: psycopg2.connect(host="/tmp")))


def mariadb():
    command = [
        "mariadbd",
        "--no-defaults",
        "--datadir=/data",
        "--socket=/tmp/socket",
        "--skip-grant-tables",
    ]
    command += ["--innodb-flush-method=O_DIRECT", "--innodb-log-file-size=8M"]
    if not os.listdir("/data"):
        # As in the official image. InnoDB doesn't survive a crash before its first clean shutdown.
        subprocess.run([*command, "--bootstrap"], stdin=subprocess.DEVNULL, check=True)
    connection = serve(command, lambda: pymysql.connect(unix_socket="/tmp/socket"))
    return Sql(connection, "create database if not exists shop", "use shop")


def sqlite():
    return Sql(sqlite3.connect("/data/ledger.db"), "pragma journal_mode = wal")


action, engine = sys.argv[1:]
store = {"postgres": postgres, "mariadb": mariadb, "sqlite": sqlite, "lmdb": Lmdb}[engine]()

if action == "write":
    for number in itertools.count():
        store.commit(changes(number))
        print(number)
        time.sleep(0.02)

found = store.read()
last = max(found) - 10
expected = {}
for number in range(last + 1):
    expected.update(changes(number))
assert found == expected, "the ledger is inconsistent"
print(last)
