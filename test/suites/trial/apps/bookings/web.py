"""Takes bookings for a studio."""

import os
import sqlite3
from contextlib import closing

from flask import Flask, request

app = Flask(__name__)


def sql(statement, *values):
    with closing(sqlite3.connect(os.environ["DATABASE"], isolation_level=None)) as database:
        return database.execute(statement, values).fetchall()


sql("CREATE TABLE IF NOT EXISTS bookings (name TEXT)")


@app.get("/")
def front():
    return (
        f"<h1>Trial studio</h1><p>{sql('SELECT count(*) FROM bookings')[0][0]} bookings so far</p>"
    )


@app.get("/bookings")
def bookings():
    return {"bookings": sql("SELECT * FROM bookings")}


@app.post("/bookings")
def book():
    sql("INSERT INTO bookings (name) VALUES (?)", request.form["name"])
    return "See you soon", 201
