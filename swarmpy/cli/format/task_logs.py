"""The last log lines of a failed task, bounded and escaped, to be shown beside its error."""

from collections.abc import Iterator

from swarmpy.cli.format.human import escape_control, short_id, truncate
from swarmpy.client.api import Client, path_segment
from swarmpy.client.errors import CommandError
from swarmpy.client.frames import STDERR, STDOUT, SYSTEM_ERR, read_frames
from swarmpy.model.limits import LAST_LOG_LINE_LENGTH, LAST_LOG_LINES

MAX_BYTES = 1024 * 1024
TIMEOUT = 5.0
"""Seconds to wait for the task's node, which may be unreachable."""
_FRAME_STARTS = tuple(bytes([stream, 0, 0, 0]) for stream in (STDOUT, STDERR, SYSTEM_ERR))


def last_log_lines(host: str, task_id: str) -> list[str]:
    """Return a heading and the task's last log lines, or why they cannot be read. Returns nothing if the task
    logged nothing or `task_id` is empty.
    """
    if not task_id:
        return []
    try:
        text = _read_tail(host, task_id).decode(errors="backslashreplace")
    except CommandError as error:
        return format_lines(task_id, [], error.message)
    return format_lines(task_id, text.replace("\r\n", "\n").rstrip("\n").split("\n")[-LAST_LOG_LINES:])


def format_lines(task_id: str, lines: list[str], problem: str = "") -> list[str]:
    """Return a task's lines under a heading or, if it has none, the `problem` with reading them."""
    if not "".join(lines).strip():
        return (
            [escape_control(f"Cannot read the logs of task {short_id(task_id)}: {problem}")]
            if problem
            else []
        )
    return [
        f"Last log lines of task {short_id(task_id)}:",
        *(f"  | {escape_control(truncate(line, LAST_LOG_LINE_LENGTH))}" for line in lines),
    ]


def _read_tail(host: str, task_id: str) -> bytes:
    client = Client(host, timeout=TIMEOUT)
    data = bytearray()
    query = {"stdout": "1", "stderr": "1", "tail": str(LAST_LOG_LINES)}
    for chunk in client.stream(f"/tasks/{path_segment(task_id)}/logs", query, keep_timeout=True):
        data += chunk
        if len(data) > MAX_BYTES:
            raise CommandError("the lines are too long to show here: use 'swarmpy service logs'")
    # The stream of a task with a TTY has no frames.
    return b"".join(_messages(bytes(data))) if data.startswith(_FRAME_STARTS) else bytes(data)


def _messages(data: bytes) -> Iterator[bytes]:
    for stream, message in read_frames([data]):
        if stream == SYSTEM_ERR:
            raise CommandError(message.decode(errors="replace").strip())
        yield message
