"""Requests as lines of the history. Users search the text, so it is close to what `route logs` prints."""

import re

from swarmpy.model.streams.access_log import AccessEntry

_HEAD = re.compile(r"(\S+) (\S+) (?:(\S*)\t|([^\s/]*))", re.ASCII)
_TAIL = re.compile(
    r" (-?\d{1,3}) (\d{1,18})B (\d{1,18})ms ([\w.-]*)\.(\w*)(?: \(([^()]*)\))?"
    r"(?:\t([^\t]*)\t([^\t]*)\t([^\t]*))?\Z",
    re.ASCII,
)


def to_text(entry: AccessEntry) -> bytes:
    """Return everything but the time. A tab ends the host if the first slash does not."""
    is_plain = entry.path.startswith("/") and "\t" not in entry.path and "/" not in entry.host
    separator = "" if is_plain else "\t"
    reason = f" ({entry.reason})" if entry.reason else ""
    sender = ("", entry.request_id, entry.referrer, entry.user_agent)
    suffix = "\t".join(sender) if any(sender) else ""
    return (
        f"{entry.client} {entry.method} {entry.host}{separator}{entry.path} {entry.status} {entry.size}B "
        f"{entry.duration_ms}ms {entry.service}.{entry.task_id}{reason}{suffix}"
    ).encode()


def from_text(at: int, data: bytes) -> AccessEntry | None:
    """Return the request that `to_text` was given, or None if the text is not from there."""
    text = data.decode(errors="replace")
    head = _HEAD.match(text)
    tail = _TAIL.search(text)
    if head is None or tail is None:
        return None
    status, size, duration, service, task, reason, request_id, referrer, user_agent = tail.groups("")
    return AccessEntry(
        at=at,
        client=head[1],
        method=head[2],
        host=head[3] or head[4] or "",
        path=text[head.end() : tail.start()],
        status=int(status),
        size=int(size),
        duration_ms=int(duration),
        service=service,
        task_id=task,
        reason=reason,
        request_id=request_id,
        referrer=referrer,
        user_agent=user_agent,
    )
