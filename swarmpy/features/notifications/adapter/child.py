"""The process that runs Apprise: one JSON request on stdin, one JSON reply on stdout.

Apprise's own messages may quote parts of the URL, so they are only classified, never passed on.
"""

import json
import logging
import os
import re
import signal
import sys
from bisect import bisect_right
from collections.abc import Callable
from contextlib import redirect_stdout
from typing import Any

import apprise
from apprise.conversion import convert_between, text_to_markdown

from swarmpy.adapters import ca_store

MAX_SECONDS = 30
"""Ends the process if the daemon is no longer there to do so."""
READ_TIMEOUT = 20.0
"""Seconds for the receiver's answer. With Apprise's 4 s, a slow one would get each message repeatedly."""
RENDERS_TEXT_AS_MARKDOWN = ("Discord", "Guilded", "Mattermost")
"""Services that format what Apprise sends them as plain text."""
TITLE_MARKUP = 16
"""Room for what Apprise puts around a title that shares the body's limit."""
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
    title = request["title"]
    body = request["body"]
    if "overflow=" not in request["url"]:
        title, body = fit(target, title, body)
    if _needs_escaping(target):
        title, body = map(text_to_markdown, (title, body))
    result = apprise.Apprise(target).notify(
        body, title, request["level"], body_format="text", log_level=logging.WARNING
    )
    if result:
        return {"service": service}
    log = "\n".join(entry.message for entry in result.logs())
    reasons = (match.expand(text) for pattern, text in _REASONS if (match := re.search(pattern, log)))
    return {"error": next(reasons, "the receiver did not accept the message")}


def _needs_escaping(target: Any) -> bool:
    is_text = target.resolve_format("text") == apprise.NotifyFormat.TEXT
    return is_text and str(target.service_name) in RENDERS_TEXT_AS_MARKDOWN


def fit(target: Any, title: str, body: str) -> tuple[str, str]:
    """Shorten plain text so that it is within the service's limits once it is escaped.

    Apprise's `overflow=truncate` cuts the escaped text, possibly inside an HTML entity, and drops the last
    line, which names the cluster. Sizes are in UTF-8, since services count bytes, UTF-16 units or characters.
    """
    form = apprise.NotifyFormat.MARKDOWN if _needs_escaping(target) else target.resolve_format("text")

    def size(text: str) -> int:
        escaped = convert_between("text", form, text)  # type: ignore[no-untyped-call]  # it has no annotations
        return len(escaped.encode())

    room = target.body_maxlen
    title_room = target.title_maxlen
    if room <= 0:
        return title, body
    if title_room <= 0 or target.overflow_amalgamate_title:
        title = _shorten(title, "", size, min(title_room if title_room > 0 else room, room // 2))
        room -= size(title) + TITLE_MARKUP
    else:
        title = _shorten(title, "", size, title_room)
    origin = "".join(body.rpartition("\n")[1:])
    return title, _shorten(body, origin if size(origin) < room // 4 else "", size, room)


def _shorten(text: str, ending: str, size: Callable[[str], int], room: int) -> str:
    """Return `text` if it fits, or else as much of its start as fits before `ending`."""
    if size(text) <= room:
        return text
    length = bisect_right(range(1, len(text)), room, key=lambda end: size(f"{text[:end]}...{ending}"))
    return f"{text[:length]}...{ending}"


def main() -> None:
    """Answer one request."""
    signal.alarm(MAX_SECONDS)
    ca_store.disable_strict_checks()
    try:
        with redirect_stdout(sys.stderr):
            reply = serve(json.load(sys.stdin))
    except Exception as error:
        reply = {"error": f"Apprise failed with {type(error).__name__}"}
    json.dump(reply, sys.stdout)


if __name__ == "__main__":
    main()
