"""Applies the migrations that the database hasn't seen yet."""

from tasks import sql

MIGRATIONS = [
    "CREATE TABLE orders (item TEXT, receipt TEXT)",
]

for number in range(sql("PRAGMA user_version")[0][0], len(MIGRATIONS)):
    sql(MIGRATIONS[number])
    sql(f"PRAGMA user_version = {number + 1}")
