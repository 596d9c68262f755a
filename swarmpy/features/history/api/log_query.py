"""The parameters that the searches of output and of requests have in common."""

import asyncio

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api.errors import HttpError
from swarmpy.api.request import strict_flag
from swarmpy.api.resources.events import parse_time_filter
from swarmpy.api.resources.logs import tail_of
from swarmpy.model.streams.kept_logs import END_OF_TIME, OUTPUT, Query

MAX_TEXT_BYTES = 1024
LINES_PER_WRITE = 1000


def parse_query(request: web.Request, kind: str) -> Query:
    """Return the query for ?since=, ?until=, ?grep=, ?ignore_case= and ?tail=. Raises HttpError 400."""
    text = request.query.get("grep", "").encode(errors="replace")
    if len(text) > MAX_TEXT_BYTES:
        raise HttpError(400, f"invalid value for grep: use at most {MAX_TEXT_BYTES} bytes")
    since = _time(request, "since", 0)
    until = _time(request, "until", END_OF_TIME)
    if until < since:
        raise HttpError(400, "invalid time range: until is before since")
    query = Query(kind=kind, since=since, until=until, text=text, tail=tail_of(request))
    if kind == OUTPUT and strict_flag(request, "ignore_case"):
        return replace(query, text=text.lower(), ignores_case=True)
    return query


def _time(request: web.Request, name: str, default: int) -> int:
    at = parse_time_filter(request.query.get(name, ""), name)
    return default if at is None else min(max(at, 0), END_OF_TIME)


def until_the_end(query: Query, now: int) -> asyncio.Timeout:
    """Return a timeout for following a log, which leaves the last lines a second to arrive."""
    if query.until == END_OF_TIME:
        return asyncio.timeout(None)
    return asyncio.timeout((query.until - now) / 1e9 + 1)
