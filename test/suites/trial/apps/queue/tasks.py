"""What the worker does."""

import os
import sqlite3
from contextlib import closing


def sql(statement, *values):
    with closing(sqlite3.connect("/data/orders.db", isolation_level=None)) as database:
        return database.execute(statement, values).fetchall()


def send_receipt(name):
    sql(
        "UPDATE orders SET receipt = ? WHERE item = ?",
        f"receipt for {name} from {os.environ['SENDER']}",
        name,
    )
