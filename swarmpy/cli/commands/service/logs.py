"""`swarmpy service logs`: print task logs from all nodes, each line prefixed with its task.

Each frame from the daemon is an 8-byte header (stream, length) followed by a message. With details enabled,
the message starts with its node, service and task IDs.
"""

from __future__ import annotations

import re
import struct
import sys
import time
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any
from urllib.parse import unquote_plus

from swarmpy.cli.client import ApiError, Client, path_segment
from swarmpy.cli.format.human import escape_control, short_id
from swarmpy.cli.format.tasks import NameResolver
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.model.durations import NANOSECONDS, parse_duration

FRAME_HEADER = struct.Struct(">BxxxI")
STDOUT, STDERR, SYSTEM_ERR = 1, 2, 3
MAX_FRAME_SIZE = 64 * 1024 * 1024
"""Maximum frame size in bytes. A larger length means that the stream is not framed."""
_ID_KEYS = ("com.docker.swarm.node.id", "com.docker.swarm.service.id", "com.docker.swarm.task.id")


def parse_since(text: str) -> str:
    """Convert --since (a Unix time, relative duration or ISO 8601 timestamp) to whole Unix seconds."""
    if re.fullmatch(r"\d+(\.\d+)?", text):
        return text.partition(".")[0]
    try:
        return str(int(time.time()) - parse_duration(text) // NANOSECONDS["s"])
    except ValueError:
        pass  # not a duration; try a timestamp
    try:
        return str(int(datetime.fromisoformat(text).timestamp()))
    except (ValueError, OverflowError):
        raise CommandError(
            f'invalid value for "since": failed to parse value as time or duration: "{text}"'
        ) from None


def parse_tail(text: str) -> str:
    """Normalize --tail to a line count or "all". A negative number means "all".

    Validated here because the daemon, like Docker's, treats any invalid value as "all".
    """
    if text in ("", "all") or re.fullmatch(r"-[0-9]+", text):
        return "all"
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise CommandError(
            f'invalid value for "tail": "{text}" must be a number of lines (at most 999999999) or "all"'
        )
    return text


def read_frames(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Split a byte stream into (stream, message) frames. Raises CommandError for invalid framing."""
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= FRAME_HEADER.size:
            stream, length = FRAME_HEADER.unpack_from(buffer)
            if stream > SYSTEM_ERR or length > MAX_FRAME_SIZE:
                raise CommandError(f"Unrecognized input header: {stream}")
            end = FRAME_HEADER.size + length
            if len(buffer) < end:
                break
            message = bytes(buffer[FRAME_HEADER.size : end])
            del buffer[:end]
            yield stream, message
    if buffer:
        raise CommandError("the log stream from the daemon ended in the middle of a line")


def logs(parsed: ParsedArgs) -> int:
    """Print the logs of a service or a task."""
    query = _build_query(parsed)
    client = Client(parsed.host)
    reference = parsed.args[0]
    kind, target = _resolve_target(client, reference)
    spec = target["Spec"] if kind == "tasks" else target["Spec"]["TaskTemplate"]
    tty = bool((spec.get("ContainerSpec") or {}).get("TTY"))
    if tty and not parsed.get_bool("raw"):
        raise CommandError("tty service logs only supported with --raw")
    chunks = client.stream(f"/{kind}/{target['ID']}/logs", query)
    if tty:
        for chunk in chunks:
            _write(STDOUT, chunk)
        return 0
    formatter = _LogFormatter(Client(parsed.host), parsed, _slot_width(kind, target))
    for stream, message in read_frames(chunks):
        if stream == SYSTEM_ERR:
            raise CommandError(f"error from daemon in stream: {message.decode(errors='replace').strip()}")
        _write(stream, message if parsed.get_bool("raw") else formatter.format_line(message))
    return 0


def _resolve_target(client: Client, reference: str) -> tuple[str, dict[str, Any]]:
    """Resolve `reference` to a service or, failing that, a task."""
    for kind in ("services", "tasks"):
        try:
            return kind, client.get(f"/{kind}/{path_segment(reference)}")
        except ApiError as error:
            if error.status != 404:
                raise
    raise CommandError(f"no such task or service: {reference}")


def _build_query(parsed: ParsedArgs) -> dict[str, str]:
    query = {"stdout": "1", "stderr": "1", "tail": parse_tail(parsed.get_str("tail"))}
    if parsed.get_bool("details") or not parsed.get_bool("raw"):
        query["details"] = "1"
    if parsed.get_bool("follow"):
        query["follow"] = "1"
    if parsed.get_bool("timestamps"):
        query["timestamps"] = "1"
    if parsed.get_str("since"):
        query["since"] = parse_since(parsed.get_str("since"))
    return query


def _slot_width(kind: str, target: dict[str, Any]) -> int:
    """Return the width of the largest slot number."""
    if kind == "tasks":
        return len(str(target.get("Slot") or 0))
    replicas = (((target["Spec"].get("Mode") or {}).get("Replicated")) or {}).get("Replicas")
    return 1 if replicas is None else len(str(replicas))


def _write(stream: int, data: bytes) -> None:
    """Write and flush, so that --follow shows each line immediately."""
    target = sys.stderr if stream == STDERR else sys.stdout
    target.flush()
    target.buffer.write(data)
    target.buffer.flush()


class _LogFormatter:
    """Prefixes log lines with their task name. Needs its own client, as the log stream occupies the other
    connection.
    """

    def __init__(self, client: Client, parsed: ParsedArgs, slot_width: int) -> None:
        self._client = client
        self._parsed = parsed
        self._slot_width = slot_width
        self._names = NameResolver(client, not parsed.get_bool("no-resolve"))
        self._prefixes: dict[tuple[str, ...], str] = {}

    def format_line(self, message: bytes) -> bytes:
        """Format a `[TIME ]DETAILS TEXT` message for display."""
        has_timestamp = self._parsed.get_bool("timestamps")
        parts = message.split(b" ", 2 if has_timestamp else 1)
        if len(parts) < (3 if has_timestamp else 2):
            raise CommandError(f"invalid context in log message: {message.decode(errors='replace').rstrip()}")
        timestamp = [parts.pop(0).decode()] if has_timestamp else []
        details = _parse_details(parts[0].decode(errors="replace"))
        ids = tuple(details.pop(key, "") for key in _ID_KEYS)
        if not all(ids):
            raise CommandError(f"invalid context in log message: {message.decode(errors='replace').rstrip()}")
        columns = [*timestamp, f"{self._prefix(ids)}    |"]
        if self._parsed.get_bool("details"):
            columns = [*columns, ",".join(f"{key}={details[key]}" for key in sorted(details))]
        return " ".join([*columns, ""]).encode() + parts[1]

    def _prefix(self, ids: tuple[str, ...]) -> str:
        cached = self._prefixes.get(ids)
        if cached is None:
            cached = self._prefixes[ids] = self._build_prefix(*ids)
        return cached

    def _build_prefix(self, node: str, service: str, task: str) -> str:
        try:
            slot = self._client.get(f"/tasks/{task}").get("Slot") or 0
        except ApiError as error:
            if error.status != 404:
                raise
            slot = 0  # the task was reaped while its log was read
        name = f"{self._names.service(service)}.{slot}"
        if not self._parsed.get_bool("no-task-ids"):
            name += f".{task if self._parsed.get_bool('no-trunc') else short_id(task)}"
        padding = " " * max(0, self._slot_width - len(str(slot)))
        return escape_control(f"{name}@{self._names.node(node)}{padding}")


def _parse_details(text: str) -> dict[str, str]:
    pairs = (pair.partition("=") for pair in text.split(",") if pair)
    return {unquote_plus(key): unquote_plus(value) for key, _, value in pairs}
