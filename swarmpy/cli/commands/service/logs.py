"""`swarmpy service logs`: print task logs from all nodes, each line prefixed with its task.

Each frame from the daemon is an 8-byte header (stream, length) followed by a message. With details enabled,
the message starts with its node, service and task IDs.
"""

import re
import sys
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import unquote_plus

from swarmpy.cli.commands.service.log_search import OUTPUT_PATH, for_terminal, search_query
from swarmpy.cli.commands.task_table import NameResolver
from swarmpy.cli.format.human import escape_control, short_id
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client, path_segment
from swarmpy.client.frames import STDERR, STDOUT, SYSTEM_ERR, read_frames

_ID_KEYS = ("com.docker.swarm.node.id", "com.docker.swarm.service.id", "com.docker.swarm.task.id")
_NAME_KEYS = ("io.swarmpy.node.name", "io.swarmpy.service.name", "io.swarmpy.task.slot")
"""The details that the history adds, because the objects may be gone."""
_WARNING = 0
"""The stream on which the history says what is missing."""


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


def logs(parsed: ParsedArgs) -> int:
    """Print the logs of a service or a task."""
    query = build_query(parsed)
    client = Client(parsed.host)
    reference = parsed.args[0]
    kind, target = _resolve_target(client, reference)
    tty = False
    width = 1
    if target:
        spec = target["Spec"] if kind == "tasks" else target["Spec"]["TaskTemplate"]
        tty = bool((spec.get("ContainerSpec") or {}).get("TTY"))
        width = slot_width(kind, target)
    if tty and not parsed.get_bool("raw"):
        raise CommandError("tty service logs only supported with --raw")
    if search_query(parsed):
        print_frames(client, parsed, client.stream(OUTPUT_PATH, query | {"ref": reference}), width)
        return 0
    if not target:
        raise CommandError(f"no such task or service: {reference}")
    chunks = client.stream(f"/{kind}/{target['ID']}/logs", query)
    if tty:
        for chunk in chunks:
            _write(STDOUT, chunk)
        return 0
    print_frames(client, parsed, chunks, width)
    return 0


def _stream_error(parsed: ParsedArgs, message: bytes) -> CommandError:
    """Return Docker's error. In a terminal, it also points to the history, which outlasts a node."""
    text = f"error from daemon in stream: {message.decode(errors='replace').strip()}"
    if sys.stderr.isatty() and not search_query(parsed):
        text += "\n\nTo include the kept logs of lost nodes and removed tasks, add --since 24h"
    return CommandError(text)


def print_frames(client: Client, parsed: ParsedArgs, chunks: Iterable[bytes], width: int) -> None:
    """Print a framed log stream. `width` is that of the largest slot number. Raises CommandError."""
    formatter = _LogFormatter(client, parsed, width)
    raw = parsed.get_bool("raw")
    terminals = {STDOUT: sys.stdout.isatty(), STDERR: sys.stderr.isatty()} if search_query(parsed) else {}
    output = _Output()
    try:
        for stream, message in read_frames(output.flush_between(chunks)):
            if stream == SYSTEM_ERR:
                raise _stream_error(parsed, message)
            if stream == _WARNING:
                output.flush()
                warn(f"Warning: {message.decode(errors='replace').strip()}")
            elif raw:
                output.add(stream, message)
            elif terminals.get(stream):
                output.add(stream, for_terminal(formatter.format_line(message)))
            else:
                output.add(stream, formatter.format_line(message))
    finally:
        output.flush()


def _resolve_target(client: Client, reference: str) -> tuple[str, dict[str, Any]]:
    """Resolve `reference` to a service or, failing that, a task. Both results are empty if it is neither."""
    for kind in ("services", "tasks"):
        try:
            return kind, client.get(f"/{kind}/{path_segment(reference)}")
        except ApiError as error:
            if error.status != 404:
                raise
    return "", {}


def build_query(parsed: ParsedArgs) -> dict[str, str]:
    """Return the query parameters for the flags. Raises CommandError."""
    query = {"stdout": "1", "stderr": "1", "tail": parse_tail(parsed.get_str("tail"))}
    if parsed.get_bool("details") or not parsed.get_bool("raw"):
        query["details"] = "1"
    if parsed.get_bool("follow"):
        query["follow"] = "1"
    if parsed.get_bool("timestamps"):
        query["timestamps"] = "1"
    return query | search_query(parsed)


def slot_width(kind: str, target: dict[str, Any]) -> int:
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


class _Output:
    """Joins consecutive lines of one stream into a single write."""

    def __init__(self) -> None:
        self._stream = STDOUT
        self._lines: list[bytes] = []

    def add(self, stream: int, line: bytes) -> None:
        """Queue a line for stdout or stderr."""
        if stream != self._stream:
            self.flush()
            self._stream = stream
        self._lines.append(line)

    def flush(self) -> None:
        """Write the queued lines."""
        lines = self._lines
        self._lines = []
        if lines:
            _write(self._stream, b"".join(lines))

    def flush_between(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield `chunks`, and flush before waiting for the next one."""
        for chunk in chunks:
            yield chunk
            self.flush()


class _LogFormatter:
    """Prefixes log lines with their task name."""

    def __init__(self, client: Client, parsed: ParsedArgs, slot_width: int) -> None:
        self._client = client
        self._parsed = parsed
        self._slot_width = slot_width
        self._names = NameResolver(client, not parsed.get_bool("no-resolve"))
        self._has_timestamp = parsed.get_bool("timestamps")
        self._prefixes: dict[bytes, bytes] = {}
        """By the DETAILS of a message, which are the same for all lines of a task."""

    def format_line(self, message: bytes) -> bytes:
        """Format a `[TIME ]DETAILS TEXT` message for display."""
        start = message.find(b" ") + 1 if self._has_timestamp else 0
        details, separator, text = message[start:].partition(b" ")
        prefix = self._prefixes.get(details) or self._format_details(details)
        if not (separator and prefix):
            raise CommandError(f"invalid context in log message: {message.decode(errors='replace').rstrip()}")
        return message[:start] + prefix + text

    def _format_details(self, encoded: bytes) -> bytes:
        """Build and cache the prefix for `encoded`. Return b"" if an ID is missing."""
        details = _parse_details(encoded.decode(errors="replace"))
        ids = [details.pop(key, "") for key in _ID_KEYS]
        if not all(ids):
            return b""
        node, service, slot = (details.pop(key, "") for key in _NAME_KEYS)
        if not slot:
            node, service, slot = self._look_up(*ids)
        elif self._parsed.get_bool("no-resolve"):
            node, service = ids[:2]
        prefix = f"{self._build_prefix(node, service, slot, ids[2])}    | "
        if self._parsed.get_bool("details"):
            prefix += ",".join(f"{key}={details[key]}" for key in sorted(details)) + " "
        self._prefixes[encoded] = prefix.encode()
        return self._prefixes[encoded]

    def _look_up(self, node: str, service: str, task: str) -> tuple[str, str, str]:
        try:
            slot = self._client.get(f"/tasks/{task}").get("Slot") or 0
        except ApiError as error:
            if error.status != 404:
                raise
            slot = 0  # the task was reaped while its log was read
        service_name = self._names.service(service)
        return self._names.node(node), service_name, str(slot)

    def _build_prefix(self, node: str, service: str, slot: str, task: str) -> str:
        name = f"{service}.{slot}"
        if not self._parsed.get_bool("no-task-ids"):
            name += f".{task if self._parsed.get_bool('no-trunc') else short_id(task)}"
        padding = " " * max(0, self._slot_width - len(slot))
        return escape_control(f"{name}@{node}{padding}")


def _parse_details(text: str) -> dict[str, str]:
    pairs = (pair.partition("=") for pair in text.split(",") if pair)
    return {unquote_plus(key): unquote_plus(value) for key, _, value in pairs}
