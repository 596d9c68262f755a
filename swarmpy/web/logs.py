"""A service's merged logs, as batches of lines for the page."""

import asyncio
import json
import re
from collections.abc import AsyncGenerator

from swarmpy.web.upstream import Json, RequestError, Upstream

MAX_LINE_BYTES = 8192
"""Longer lines are cut."""
MAX_BATCH = 1000
"""The page keeps no more lines than this."""
BATCH_INTERVAL = 0.05
_HEADER_BYTES, _STDOUT = 8, 1
_PREFIX = re.compile(
    r"(\S+) com\.docker\.swarm\.node\.id=(\w*),com\.docker\.swarm\.service\.id=\w*,"
    r"com\.docker\.swarm\.task\.id=(\w*) "
)


class LogParser:
    """Splits a log stream with timestamps and details into lines. It has Docker's framing unless `tty`."""

    def __init__(self, *, tty: bool) -> None:
        self._split = self._split_raw if tty else self._split_frames
        self._buffer = b""

    def feed(self, chunk: bytes) -> list[Json]:
        """Return the lines that `chunk` completes."""
        return [_line(stream, data) for stream, data in self.frames(chunk)]

    def frames(self, chunk: bytes) -> list[tuple[int, bytes]]:
        """Like `feed`, but return each line's stream number and bytes."""
        return self._split(self._buffer + chunk)

    def _split_raw(self, data: bytes) -> list[tuple[int, bytes]]:
        *lines, rest = data.split(b"\n")
        self._buffer = rest[: MAX_LINE_BYTES + 1]
        return [(_STDOUT, line) for line in lines]

    def _split_frames(self, data: bytes) -> list[tuple[int, bytes]]:
        frames = []
        offset = 0
        while (start := offset + _HEADER_BYTES) <= len(data):
            end = start + int.from_bytes(data[start - 4 : start])
            if end > len(data):
                break
            frames.append((data[offset], data[start:end].removesuffix(b"\n")))
            offset = end
        self._buffer = data[offset:]
        return frames


def line_text(data: bytes) -> str:
    """Decode a line, and cut it if it is too long."""
    text = data[:MAX_LINE_BYTES].decode(errors="replace").removesuffix("\r")
    if len(data) > MAX_LINE_BYTES:
        text += "…"
    return text


def _line(stream: int, data: bytes) -> Json:
    text = line_text(data)
    prefix = _PREFIX.match(text)
    time, node, task = prefix.groups() if prefix else ("", "", "")
    text = text[prefix.end() :] if prefix else text
    return {"time": time, "node": node, "task": task, "stderr": stream != _STDOUT, "text": text}


async def follow_logs(upstream: Upstream, service_id: str) -> AsyncGenerator[str]:
    """Yield {"lines": [...]} as JSON, first without lines, and {"error": ...} if the stream fails."""
    try:
        service = await upstream.get(f"/services/{service_id}")
        progress = await upstream.get(f"/swarmpy/v1/services/{service_id}/progress")
        parser = LogParser(tty=bool(service["Spec"]["TaskTemplate"]["ContainerSpec"].get("TTY")))
        query = dict.fromkeys(("stdout", "stderr", "follow", "timestamps", "details"), "1")
        query["tail"] = str(max(1, MAX_BATCH // max(5, progress["desired"])))  # for each task
        async with upstream.open("GET", f"/services/{service_id}/logs", query, timeout=None) as response:
            yield json.dumps({"lines": []})
            async for chunk in response.content.iter_any():
                if lines := parser.feed(chunk):
                    yield json.dumps({"lines": lines[-MAX_BATCH:]})
                    await asyncio.sleep(BATCH_INTERVAL)
    except RequestError as error:
        yield json.dumps({"error": error.message})
