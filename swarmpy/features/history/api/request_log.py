"""`/swarmpy/v1/history/requests`: the kept and present access log of all proxies, as JSON lines."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress

import msgspec
from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError
from swarmpy.features.history.api.log_query import LINES_PER_WRITE, parse_query, until_the_end
from swarmpy.features.history.plan import log_warnings
from swarmpy.features.history.plan.log_lines import Tail
from swarmpy.features.history.plan.request_lines import from_text, to_text
from swarmpy.features.history.streams.log_search import Search
from swarmpy.features.routes import streams as proxies
from swarmpy.features.routes.api.access_log import NO_ROUTES, min_duration, render_entry, selector_for
from swarmpy.model.objects import Node
from swarmpy.model.streams.access_log import AccessLogRequest, Selector
from swarmpy.model.streams.kept_logs import REQUESTS, STDOUT, Line, Source
from swarmpy.plan.access.ownership import stack_of
from swarmpy.plan.allocator.ports import has_routes
from swarmpy.state.cluster_state import ClusterState


async def stream(context: ApiContext, request: web.Request) -> web.StreamResponse:
    """Stream the requests to each ?ref=, which names a route or a service, also a removed one, or all."""
    control = context.control()
    state = await control.read_state()
    now = context.clock.now()
    selectors, unknown = _selectors(state, request.query.getall("ref", []))
    query = parse_query(request, REQUESTS)
    tail = Tail(query.tail, per_source=False)
    follow = body.loose_flag(request, "follow") and query.until > now
    query = replace(query, names=tuple(one.service for one in selectors), survey_all=bool(unknown))
    duration = min_duration(request)
    if follow or duration or any(one.host for one in selectors):  # not every line that a node finds is shown
        query = replace(query, tail=-1)

    async def nodes() -> list[Node]:
        current = await control.wait_changed(-1)
        return list(current.nodes) if has_routes(current) else []

    live_request = AccessLogRequest(
        selectors=selectors, since=query.since, follow=follow, min_duration_ms=duration
    )
    async with aclosing(proxies.AccessLog(control.open_stream, nodes, live_request).batches(-1)) as live:
        present = await anext(live)
        async with Search(control, state, restricted_user(), query) as search:
            for name in sorted(unknown.keys() - search.services):
                raise unknown[name]
            if not (search.services or has_routes(state)):
                raise HttpError(404, NO_ROUTES)
            log = _RequestLog(state, search, live_request)
            await log.response.prepare(request)
            await log.write_past(present, tail, now)
        services = list(filter(None, map(state.service_named, query.names)))
        warnings = [*log_warnings.of_settings(now, state, query, services), *search.all_warnings()]
        await log.send({"warning": text} for text in warnings)
        await log.send({"error": text} for text in search.errors)
        with suppress(TimeoutError):
            async with until_the_end(query, context.clock.now()):
                async for entries in live:
                    log.state = await control.wait_changed(-1)
                    await log.write_later(entries)
    await log.response.write_eof()
    return log.response


def _selectors(
    state: ClusterState, references: list[str]
) -> tuple[tuple[Selector, ...], dict[str, HttpError]]:
    """Return the selectors and, for those that only the history can know, the error in case it does not."""
    selectors = []
    unknown = {}
    for reference in references:
        try:
            selectors.append(selector_for(state, reference))
        except HttpError as error:
            selectors.append(Selector(reference))
            unknown[reference] = error
    return tuple(selectors), unknown


class _RequestLog:
    """Writes each request once, although the proxies still have the latest of those that are kept."""

    def __init__(self, state: ClusterState, search: Search, request: AccessLogRequest) -> None:
        self.response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        self.state = state
        self._search = search
        self._request = request
        self._ahead = Counter[tuple[int, str, bytes]]()
        """The requests that the search found after the proxies had been read. Following repeats them."""

    async def write_past(self, present: list[proxies.Line], tail: Tail, now: int) -> None:
        """Write the kept requests, merged with those that the proxies had before the search."""
        await self._send_errors(present)
        known: set[Line] = set()
        for start in range(0, len(present), LINES_PER_WRITE):
            self._add_lines(present[start : start + LINES_PER_WRITE], known)
            await asyncio.sleep(0)

        async def from_proxies() -> AsyncGenerator[list[Line]]:
            lines = sorted(known)
            for start in range(0, len(lines), LINES_PER_WRITE):
                yield lines[start : start + LINES_PER_WRITE]

        async for lines in self._search.kept(from_proxies()):
            selected = []
            for line in lines:
                at, key, _, _, text = line
                entry = from_text(at, text)
                if entry is None or not self._request.selects(entry):
                    continue
                selected.append(line)
                is_recent = at + entry.duration_ms * 10**6 > now - 10 * 10**9
                if self._request.follow and is_recent and line not in known:
                    self._ahead[at, key, text] += 1
            await self._write(tail.add(selected))
        await self._write(tail.release())
        if tail.has_overflowed:
            self._search.warnings.append(log_warnings.TAIL_TOO_LARGE)

    async def write_later(self, entries: list[proxies.Line]) -> None:
        """Write requests that have arrived while following."""
        await self._send_errors(entries)
        lines: set[Line] = set()
        self._add_lines(entries, lines)
        new = []
        for line in sorted(lines):
            at, key, _, _, text = line
            if self._ahead[at, key, text]:
                self._ahead[at, key, text] -= 1
            else:
                new.append(line)
        await self._write(new)

    def _add_lines(self, entries: list[proxies.Line], lines: set[Line]) -> None:
        """Add the selected entries that the user may read, in the form in which a node keeps them."""
        query = self._search.query
        for node, entry in entries:
            if isinstance(entry, str) or entry.at > query.until:
                continue
            service = self.state.service_named(entry.service)
            stack = stack_of(service) if service else ""
            text = to_text(entry)
            if query.text not in text or not self._search.rights.may_read(stack, entry.at):
                continue
            source = Source(kind=REQUESTS, node=node.id, node_name=node.hostname, service_name=entry.service)
            self._search.sources.setdefault(source.key, source)
            position = 0
            while (entry.at, source.key, position, STDOUT, text) in lines:
                position += 1
            lines.add((entry.at, source.key, position, STDOUT, text))

    async def _send_errors(self, entries: list[proxies.Line]) -> None:
        await self.send(
            render_entry(node.id, node.hostname, one) for node, one in entries if isinstance(one, str)
        )

    async def _write(self, lines: list[Line]) -> None:
        for start in range(0, len(lines), LINES_PER_WRITE):
            await self.send(filter(None, map(self._render, lines[start : start + LINES_PER_WRITE])))
            await asyncio.sleep(0)

    def _render(self, line: Line) -> render.Json | None:
        at, key, _, _, text = line
        source = self._search.sources[key]
        entry = from_text(at, text)
        return render_entry(source.node, source.node_name, entry) if entry else None

    async def send(self, objects: Iterable[render.Json]) -> None:
        """Write JSON lines."""
        if data := msgspec.json.Encoder().encode_lines(objects):
            await self.response.write(data)
