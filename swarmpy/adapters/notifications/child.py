"""The process that runs Apprise: one JSON request on stdin, one JSON reply on stdout.

Apprise's own messages may quote parts of the URL, so they are only classified, never passed on.
"""

from __future__ import annotations

import json
import logging
import os
import re
import signal
import sys
from contextlib import redirect_stdout
from typing import Any

import apprise
from apprise.conversion import text_to_markdown

MAX_SECONDS = 30
"""Ends the process if the daemon is no longer there to do so."""
READ_TIMEOUT = 20.0
"""Seconds for the receiver's answer. With Apprise's 4 s, a slow one would get each message repeatedly."""
RENDERS_TEXT_AS_MARKDOWN = ("Discord", "Guilded", "Mattermost")
"""Services that format what Apprise sends them as plain text."""
UNKNOWN_URL = (
    "Apprise does not accept this URL: check its form in Apprise's documentation. "
    "A webhook of your own is json://HOST/PATH, or jsons://HOST/PATH for HTTPS"
)
_REASONS = (
    (r"error=(\d{3})\b", r"the receiver answered with HTTP status \1"),
    (r"(?i)authentication", "the receiver refused the credentials"),
    (r"(?i)connection|socket|timed out", "cannot connect to the receiver, or it does not answer"),
)


def serve(request: dict[str, Any]) -> dict[str, str]:
    """Check the request's URL, and send its message if it has one."""
    target = apprise.Apprise.instantiate(request["url"])
    if target is None:
        return {"error": UNKNOWN_URL}
    service = str(target.service_name)
    if "body" not in request:
        return {"service": service}
    if os.getppid() != request["parent"]:
        return {
            "error": "the daemon has stopped"
        }  # it could not record the delivery, which would be repeated
    if "rto=" not in request["url"]:
        target.socket_read_timeout = max(target.socket_read_timeout, READ_TIMEOUT)
    title, body = request["title"], request["body"]
    if service in RENDERS_TEXT_AS_MARKDOWN and target.resolve_format("text") == apprise.NotifyFormat.TEXT:
        title, body = map(text_to_markdown, (title, body))
    result = apprise.Apprise(target).notify(
        body, title, request["level"], body_format="text", log_level=logging.WARNING
    )
    if result:
        return {"service": service}
    log = "\n".join(entry.message for entry in result.logs())
    reasons = (match.expand(text) for pattern, text in _REASONS if (match := re.search(pattern, log)))
    return {"error": next(reasons, "the receiver did not accept the message")}


def main() -> None:
    """Answer one request."""
    signal.alarm(MAX_SECONDS)
    os.nice(max(0, -os.nice(0)))  # the daemon's priority is for its own deadlines
    try:
        with redirect_stdout(sys.stderr):
            reply = serve(json.load(sys.stdin))
    except Exception as error:
        reply = {"error": f"Apprise failed with {type(error).__name__}"}
    json.dump(reply, sys.stdout)


if __name__ == "__main__":
    main()
