"""Takes orders, queues a receipt for each, and serves rq-dashboard."""

import os

import rq_dashboard
from flask import Flask, request
from redis import Redis
from rq import Queue

from tasks import sql

app = Flask(__name__)
app.config["RQ_DASHBOARD_REDIS_URL"] = os.environ["REDIS_URL"]
rq_dashboard.web.setup_rq_connection(app)
app.register_blueprint(rq_dashboard.blueprint, url_prefix="/rq")
queue = Queue("receipts", connection=Redis.from_url(os.environ["REDIS_URL"]))


@app.get("/")
def front():
    return "<h1>Trial shop</h1>"


@app.get("/orders")
def orders():
    return {"orders": sql("SELECT item, receipt FROM orders")}


@app.post("/orders")
def order():
    sql("INSERT INTO orders (item) VALUES (?)", request.form["item"])
    queue.enqueue("tasks.send_receipt", request.form["item"])
    return "Thank you", 201
