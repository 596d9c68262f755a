"""The format of HAProxy's access log, and its parser."""

import re

from swarmpy.features.routes.adapter.proxy.backends import RESUME
from swarmpy.model.streams.access_log import CLIENT_LEFT, HELD_TOO_LONG, NO_ROUTE, NO_TASK, AccessEntry

RING = "access"
MAX_LINE = 2304
"""The longest log line, in bytes. HAProxy writes up to three bytes for each byte of a captured header, which
leaves 1 KiB for the rest of the line.
"""
SENDER_RULES = (
    " capture request header Referer len 160",
    " capture request header User-Agent len 200",
    " http-request add-header X-Request-ID %[uuid] unless { req.fhdr(x-request-id) -m found }",
    " http-request capture req.fhdr(x-request-id) len 64",
)
_ESCAPED = re.compile(r"#([0-9A-F]{2})")
_LINE = re.compile(
    r"(\d{1,18}) (\S+) (\S+) (\S+) (-?\d{1,3}) (\d{1,18}) (-?\d{1,18}) (\S+) (\S+) (\S\S):(\S*) "
    r"(?:\{([^|]*)\|([^|]*)\|([^}]*)\} )?(.*)",
    re.ASCII,
)
"""The headers in braces are there only if SENDER_RULES capture them."""
_UNANSWERED = "the task ended the connection without an answer"
_IDLE = "the task sent nothing for the route's idle-timeout"
_BUSY = "the tasks had the route's max-requests in progress for too long"
_REASONS = {
    "max-requests": _BUSY,
    "hold-timeout": HELD_TOO_LONG,
    "hold-limit": "no task was ready, and too many requests were waiting already",
    "upload-limit": "too many uploads were in progress for the node's memory",
    "hops": "the tasks kept refusing connections",
    "script-error": "the proxy's script failed while the request waited",
    "auth-refused": "the route's forward-auth service refused the request, or sent the client to sign in",
    "auth-failed": "the route's forward-auth service gave no answer",
    "left": CLIENT_LEFT,
    "unanswered": _UNANSWERED,
    "idle-timeout": _IDLE,
}
"""By the value of `txn.reason`."""
_REFUSALS = {
    400: "the request is malformed, or its headers are far too large",
    401: "the password is missing or wrong",
    403: "the route does not allow the client's address",
    404: NO_ROUTE,
    414: "the URL is too long",
    421: "the route has tls=off",
    429: "the client is over the route's rate-limit",
    431: "the headers are larger than --route-max-header-size",
    503: "the route is in maintenance",
}
"""By the status with which the proxy answered before it chose a task."""
_STATES = {
    "sQ": _BUSY,
    "SC": NO_TASK,
    "sC": "the task did not accept the connection in time",
    "SH": _UNANSWERED,
    "sH": _IDLE,
    "SD": "the task ended the connection during the transfer",
    "sD": _IDLE,
    "PH": "the task's response is not in the route's protocol, or its headers are too large",
    "cR": "the client did not send its request in time",
    "K": "the proxy closed the stream, because the route's last task was being stopped",
    "C": CLIENT_LEFT,
    "c": "the client was silent for too long",
}
"""By HAProxy's termination state, or by its first letter."""


def directives(path: str = "%HPO") -> list[str]:
    """Return a frontend's lines. The second format is for connections that fail before a request is read."""
    request = "%[var(txn.start)] %[var(txn.client)] %HM %[var(txn.host)]"
    return [
        f" log ring@{RING} len {MAX_LINE} local0",
        " option dontlognull",
        f' log-format "{request} %ST %B %Ta %b %s %ts:%[var(txn.reason)] %hr {path}"',
        ' error-log-format "%Ts%ms %ci - - %ST %B 0 - - %ts:%[fc_err] "',
    ]


def parse(line: str) -> AccessEntry | None:
    """Parse a line. Return None if it is not a log entry, or if the request was passed to RESUME, whose
    frontend logs it again.
    """
    if (match := _LINE.fullmatch(line)) is None:
        return None
    *fields, referrer, agent, request_id, path = match.groups("")
    start, client, method, host, status, size, duration, backend, server, state, reason = fields
    if server == RESUME:
        return None
    return AccessEntry(
        at=int(start) * 1_000_000,
        client=client,
        method=method,
        host=host,
        path=path,
        status=int(status),
        size=int(size),
        duration_ms=max(0, int(duration)),
        service=backend.rpartition(":")[0],
        task_id=server.rpartition(".")[0],
        reason=_reason(int(status), state, reason),
        request_id=_header(request_id),
        referrer=_header(referrer).partition("?")[0].partition("#")[0],
        user_agent=_header(agent),
    )


def _header(text: str) -> str:
    """Undo HAProxy's escapes. A byte that is not printable ASCII becomes \\xNN."""

    def decode(match: re.Match[str]) -> str:
        code = int(match[1], 16)
        return chr(code) if 0x20 <= code < 0x7F else f"\\x{code:02x}"

    return _ESCAPED.sub(decode, text)


def _reason(status: int, state: str, reason: str) -> str:
    """Return why the request failed or was refused, or "" if it was answered as asked."""
    if reason in _REASONS:
        return _REASONS[reason]
    if state in ("", "--") or (state == "LR" and status < 400):
        return ""
    if status <= 0 and reason.strip("-0"):  # the number of a connection's error
        return "the TLS handshake or the PROXY protocol header failed"
    if state in ("LR", "PR") and status in _REFUSALS:
        return _REFUSALS[status]
    return _STATES.get(state) or _STATES.get(state[0], f"HAProxy ended the request in state {state}")
