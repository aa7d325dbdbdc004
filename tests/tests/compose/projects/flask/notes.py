"""Keeps notes: the web server queues them in Redis, and the worker stores them in PostgreSQL."""

import os
import sys
from contextlib import closing
from pathlib import Path

import flask
import psycopg2
import redis

app = flask.Flask(__name__)
queue = redis.Redis("redis")


def execute(statement, *values):
    password = Path("/run/secrets/password").read_text()
    with closing(psycopg2.connect(os.environ["DATABASE"], password=password)) as database, database:
        cursor = database.cursor()
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else []


@app.get("/")
def show():
    notes = [text for (text,) in execute("SELECT text FROM notes")]
    return {"release": Path("release.txt").read_text(), "notes": notes}


@app.post("/")
def add():
    return {"queued": queue.rpush("notes", flask.request.form["text"])}


if sys.argv[1:] == ["migrate"]:
    execute(Path("schema.sql").read_text())
elif sys.argv[1:] == ["work"]:
    while True:
        execute("INSERT INTO notes VALUES (%s)", queue.blpop("notes")[1].decode())
