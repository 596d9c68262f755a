"""Recorded figures, the timeline and past logs for the dashboard."""

import asyncio
from datetime import datetime
from urllib.parse import parse_qsl

from swarmpy.client.frames import STDERR, STDOUT
from swarmpy.web.logs import LogParser, line_text
from swarmpy.web.upstream import Json, Upstream

RANGES = {"hour": (3600, 60), "day": (86_400, 600), "week": (604_800, 3600), "month": (2_592_000, 21_600)}
"""The seconds that each range covers, and those of one point."""
MAX_LINES = 3000
MAX_MATCHES = 200
"""For each task."""
_SELECTORS = {"service": "ref", "stack": "stack", "node": "node"}


async def timeline(upstream: Upstream, span: str, reference: str = "") -> Json:
    """Return what has happened in one of the `RANGES`, which ends now by the manager's clock."""
    length, _ = RANGES[span]
    reply: Json = await upstream.get("/swarmpy/v1/history/timeline", since=f"-{length}", ref=reference)
    return reply


async def charts(upstream: Upstream, reference: str, span: str) -> Json:
    """Return the one series of a service or node, or null for it, with the entries of its timeline."""
    length, step = RANGES[span]
    figures, events = await asyncio.gather(
        upstream.get("/swarmpy/v1/history/figures", since=f"-{length}", step=str(step), ref=reference),
        timeline(upstream, span, reference),
    )
    return {**events, "step": step, "series": next(iter(figures["series"]), None)}


async def past_logs(upstream: Upstream, scope: str, name: str, since: str, until: str) -> Json:
    """Return the first lines of a service, stack or node between two Unix times, and what is missing."""
    return await read_logs(upstream, {_SELECTORS[scope]: name, "since": since, "until": until})


async def search_logs(upstream: Upstream, name: str, text: str) -> Json:
    """Return the last of a service's kept lines that contain a text, which is given in hexadecimal."""
    grep = bytes.fromhex(text).decode(errors="replace")
    return await read_logs(
        upstream, {"ref": name, "grep": grep, "ignore_case": "1", "tail": str(MAX_MATCHES)}
    )


async def read_logs(upstream: Upstream, query: dict[str, str]) -> Json:
    """Return the first `lines` that match, and in `next` the Unix time of the one after them, if any."""
    query |= {"timestamps": "1", "details": "1"}
    lines: list[Json] = []
    notices = []
    parser = LogParser(tty=False)
    async with upstream.open("GET", "/swarmpy/v1/history/logs", query) as response:
        async for chunk in response.content.iter_any():
            for stream, data in parser.frames(chunk):
                if stream in (STDOUT, STDERR):
                    lines.append(_line(stream, line_text(data)))
                else:
                    notices.append(line_text(data))
            if len(lines) > MAX_LINES:
                break
    following = _unix_time(lines[MAX_LINES]["time"]) if len(lines) > MAX_LINES else None
    return {"lines": lines[:MAX_LINES], "next": following, "notices": notices}


def _unix_time(time: str) -> str:
    """Convert an RFC 3339 time in UTC, and keep all digits of its fraction."""
    seconds, _, fraction = time.removesuffix("Z").partition(".")
    return f"{datetime.fromisoformat(f'{seconds}Z').timestamp():.0f}.{fraction or 0}"


def _line(stream: int, text: str) -> Json:
    """Split off the time and the details, which name the task and its node even if both are gone."""
    time, _, text = text.partition(" ")
    pairs, _, text = text.partition(" ")
    details = dict(parse_qsl(pairs, separator=","))
    task = details.get("io.swarmpy.service.name", "")
    slot = details.get("io.swarmpy.task.slot", "0")
    if slot != "0":
        task += f".{slot}"
    node = details.get("io.swarmpy.node.name", "")
    return {"time": time, "node": node, "task": task, "stderr": stream == STDERR, "text": text}
