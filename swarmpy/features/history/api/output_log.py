"""`/swarmpy/v1/history/logs`: the tasks' kept and present output, in Docker's stream format with headers."""

import asyncio
from collections.abc import Iterable
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from functools import lru_cache
from urllib.parse import quote_plus

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import request as body
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.resources.logs import INCOMPLETE_WARNING, SYSTEM, LogReader, mux_frame
from swarmpy.features.history.api.log_query import LINES_PER_WRITE, parse_query, until_the_end
from swarmpy.features.history.plan import log_warnings
from swarmpy.features.history.streams.log_search import EngineLines, Search, problems_of
from swarmpy.model.errors import NotFound
from swarmpy.model.objects import Service, Task
from swarmpy.model.streams.kept_logs import OUTPUT, Line, Query, Source
from swarmpy.plan.access.ownership import stack_of
from swarmpy.plan.lookup import references
from swarmpy.ports import LogQuery
from swarmpy.state.cluster_state import ClusterState

WARNING = 0
"""The stream of the frames that say what is missing."""
MAX_CLOCK_LAG = 60 * 10**9
"""Following begins this long before the search did, in case a node's clock is behind."""


async def stream(context: ApiContext, request: web.Request) -> web.StreamResponse:
    """Stream the lines of ?ref=, a service or a task, or of ?stack= and its ?services=, on any ?node=."""
    control = context.control()
    state = await control.read_state()
    now = context.clock.now()
    query = _selection(request, state)
    services = _services(state, query)
    tasks = _tasks(state, query)
    existing = {service.name for service in services} | {task.service_name for task in tasks}
    query = replace(query, survey_all=bool(_not_found(request, existing)))
    follow = body.loose_flag(request, "follow") and query.until > now and bool(existing)
    async with Search(control, state, restricted_user(), query) as search:
        if message := _not_found(request, existing | search.services):
            raise HttpError(404, "; ".join([message, *sorted(search.failures.values())]))
        writer = _Writer(request, state, search.sources)
        await writer.response.prepare(request)
        async with aclosing(search.output(tasks)) as batches:
            async for lines in batches:
                await writer.write(lines)
    await writer.warn([*log_warnings.of_settings(now, state, query, services), *search.all_warnings()])
    if follow:
        with suppress(TimeoutError):
            async with until_the_end(query, context.clock.now()):
                await _follow(context, search, writer, max(query.since, now - MAX_CLOCK_LAG))
    elif search.errors:
        reasons = "; ".join(dict.fromkeys(search.errors))
        await writer.response.write(mux_frame(SYSTEM, INCOMPLETE_WARNING.format(reasons=reasons).encode()))
    await writer.response.write_eof()
    return writer.response


def _service_keys(request: web.Request) -> list[str]:
    return [key for key in request.query.get("services", "").split(",") if key]


def _selection(request: web.Request, state: ClusterState) -> Query:
    stack = request.query.get("stack", "")
    names = [name for key in _service_keys(request) for name in (key, f"{stack}_{key}")]
    if "ref" in request.query:
        names.append(_resolve(state, request.query["ref"]))
    node = request.query.get("node", "")
    return replace(parse_query(request, OUTPUT), node=node, stack=stack, names=tuple(names))


def _resolve(state: ClusterState, reference: str) -> str:
    """Return a service's name, which its earlier namesakes share, or a task's ID."""
    if not reference:
        raise HttpError(400, "invalid value for ref: name a service or a task")
    with plain_errors():
        with suppress(NotFound):
            return references.service(state, reference).name
        with suppress(NotFound):
            return references.task(state, reference).id
    return reference


def _not_found(request: web.Request, services: set[str]) -> str:
    """Return the error for a request that matches only the services with these names, or ""."""
    stack = request.query.get("stack", "")
    for key in _service_keys(request):
        if services.isdisjoint((key, f"{stack}_{key}")):
            return f"stack {stack} has no service {key}: see 'swarmpy stack services {stack}'"
    if stack and not services:
        return f"nothing found in stack: {stack}"
    if "ref" in request.query and not services:
        return f"no such task or service: {request.query['ref']}"
    return ""


def _services(state: ClusterState, query: Query) -> list[Service]:
    named = (service for service in state.services if not query.names or service.name in query.names)
    return [service for service in named if query.stack in ("", stack_of(service))]


def _tasks(state: ClusterState, query: Query) -> list[Task]:
    tasks = [task for service in _services(state, query) for task in state.tasks_of(service.id)]
    tasks += filter(None, map(state.tasks.get, query.names))
    return [task for task in tasks if task.node_id and query.node in ("", task.node_id)]


async def _follow(context: ApiContext, search: Search, writer: _Writer, since: int) -> None:
    """Go on with the Engines' lines that are newer than those of the search, as Docker's routes do."""
    control = context.control()
    state = await control.read_state()
    query = search.query
    engine = EngineLines(query, search.sources)

    def select(current: ClusterState) -> list[str] | None:
        return [service.id for service in _services(current, query)] or None

    request = LogQuery(follow=True, since=since, timestamps=True)
    async with LogReader(control, request, state, select if select(state) else None) as reader:
        reader.begin(tuple(task.id for task in _tasks(state, query)))
        while (frames := await reader.next()) is not None:
            state = writer.state = await control.wait_changed(-1)
            lines = engine.add(state, frames)
            await writer.write([line for line in lines if line[0] > search.overlap.latest.get(line[1], -1)])
            await writer.warn(problems_of(state, frames))


@lru_cache(maxsize=4)
def _format_second(second: int) -> bytes:
    return f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%S}".encode()


class _Writer:
    """Writes lines with the prefixes that ?timestamps= and ?details= ask for."""

    def __init__(self, request: web.Request, state: ClusterState, sources: dict[str, Source]) -> None:
        self.response = web.StreamResponse(
            headers={"Content-Type": "application/vnd.docker.multiplexed-stream"}
        )
        self.state = state
        self._sources = sources
        self._has_timestamps = body.loose_flag(request, "timestamps")
        self._has_details = body.loose_flag(request, "details")
        self._details: dict[str, bytes] = {}

    async def write(self, lines: list[Line]) -> None:
        """Write the lines, and let other work run in between."""
        for start in range(0, len(lines), LINES_PER_WRITE):
            await self.response.write(b"".join(map(self._frame, lines[start : start + LINES_PER_WRITE])))
            await asyncio.sleep(0)

    async def warn(self, warnings: Iterable[str]) -> None:
        """Write a frame for each warning."""
        for text in warnings:
            await self.response.write(mux_frame(WARNING, f"{text}\n".encode()))

    def _frame(self, line: Line) -> bytes:
        at, key, _, stream, text = line
        if self._has_details:
            if key not in self._details:
                self._details[key] = self._format_details(self._sources[key])
            text = self._details[key] + text
        if self._has_timestamps:
            text = b"%s.%09dZ %s" % (_format_second(at // 10**9), at % 10**9, text)
        return mux_frame(stream, text)

    def _format_details(self, source: Source) -> bytes:
        node_name = source.node_name
        if node := self.state.nodes.get(source.node):
            node_name = node.view.name or node.hostname
        details = {
            "com.docker.swarm.node.id": source.node,
            "com.docker.swarm.service.id": source.service,
            "com.docker.swarm.task.id": source.task,
            "io.swarmpy.node.name": node_name or source.node,
            "io.swarmpy.service.name": source.service_name or source.service,
            "io.swarmpy.task.slot": str(source.slot),
        }
        return ",".join(f"{key}={quote_plus(value)}" for key, value in details.items()).encode() + b" "
