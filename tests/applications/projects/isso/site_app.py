"""Isso, the comment server, behind the suite's pages. A note is a comment that goes through Isso's own API."""

import sqlite3
import time
from pathlib import Path

from isso import config, make_app
from werkzeug import Client, Request, Response

RELEASE = Path("RELEASE").read_text().strip()
isso = Client(make_app(config.load(config.default_file(), "isso.cfg")), use_cookies=False)


def execute(statement):
    with sqlite3.connect("/db/comments.db") as database:
        return database.execute(statement).fetchall()


def handle(request):
    thread = {"uri": request.path, "plain": "1"}
    if request.path == "/live":
        return Response(events(), mimetype="text/event-stream")
    if request.path == "/":
        [(added,)] = execute("SELECT count(*) FROM sqlite_master WHERE name LIKE 'added_%'")
        return Response(f'{{"schema": {1 + added}}}', isso.get("/", query_string=thread).status_code)
    if request.method == "POST":
        comment = {"title": request.path, "text": request.get_data(as_text=True)}
        return Response(status=isso.post("/new", query_string=thread, json=comment).status_code)
    comments = isso.get("/", query_string=thread).json["replies"]
    return Response(comments[0]["text"]) if comments else Response(status=404)


def events():
    for _ in range(3):
        yield f"data: {RELEASE}\n\n"
        time.sleep(0.5)


@Request.application
def application(request):
    response = handle(request)
    response.headers["X-Release"] = RELEASE
    return response


# Migrations
