"""`/swarmpy/v1/history/timeline`, and the requests that failed during each release of a stack."""

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route, Target
from swarmpy.features.history.api.last_lines import last_lines
from swarmpy.features.history.api.record_query import RecordQuery
from swarmpy.features.history.plan import events, subjects, timeline
from swarmpy.features.history.port.records import RecordStore
from swarmpy.model.errors import NotFound
from swarmpy.model.streams.records import HOUR, Event, Span, Subject
from swarmpy.plan.access.roles import LOGS, READ
from swarmpy.plan.releases.history import releases_of

MAX_ENTRIES = 1000
MAX_TIMES = 100


class TimelineApi:
    """The handlers for recorded events."""

    def __init__(self, context: ApiContext, store: RecordStore) -> None:
        self._context = context
        self._store = store

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/history/timeline", self.timeline, LOGS),
            Route(
                "GET",
                "/swarmpy/v1/stacks/{name}/requests",
                self.release_requests,
                READ,
                Target.STACK_OR_PREVIEW,
            ),
        ]

    async def _query(self, request: web.Request) -> RecordQuery:
        state = await self._context.control().read_state()
        return RecordQuery(request, self._context.clock.now(), state, self._store)

    async def timeline(self, request: web.Request) -> web.Response:
        """List what happened to ?ref=, or to the whole cluster, oldest first."""
        query = await self._query(request)
        entries = await query.run(lambda: _entries(query, request.query.get("ref", "")))
        reply = query.header()
        if len(entries) > MAX_ENTRIES:
            reply["notices"].append(
                f"only the last {MAX_ENTRIES:,} entries are shown: choose a shorter range"
            )
            entries = entries[-MAX_ENTRIES:]
        whole = await self._context.unfiltered_control().read_state()
        try:
            lines = await last_lines(
                self._context.control(), query.state, whole, [one.event for one in entries]
            )
        except TimeoutError:
            lines = {}
            reply["notices"].append("log lines are left out, because a node did not answer in time")
        reply["entries"] = [_render(entry, lines.get(entry.event, [])) for entry in entries]
        return render.json_response(reply)

    async def release_requests(self, request: web.Request) -> web.Response:
        """Count the requests to a stack during each of its releases. Releases without any are left out."""
        query = await self._query(request)
        entries = await query.run(lambda: _releases(query, request.match_info["name"]))
        rows = [
            {
                "number": entry.event.release,
                "requests": entry.requests,
                "failed_requests": entry.failed_requests,
            }
            for entry in entries
            if entry.event.release and entry.requests
        ]
        return render.json_response({"releases": rows})


def _select(query: RecordQuery, reference: str, found: list[Event], span: Span) -> Subject:
    try:
        return subjects.resolve(query.state, reference, dict.fromkeys(event.subject for event in found))
    except NotFound:
        return subjects.resolve(
            query.state, reference, dict.fromkeys(one.subject for _, one in query.series([span]))
        )


def _entries(query: RecordQuery, reference: str) -> list[timeline.Entry]:
    found = list(query.events())
    span = Span("hours", query.since - query.since % HOUR, query.until + 1)
    selected = _select(query, reference, found, span) if reference else None
    # A URL depends on the whole stack behind it, but only the requests to its own service count.
    shown = selected
    if selected is not None and selected.stack and reference != selected.name and subjects.is_url(reference):
        shown = subjects.of_stack(selected.stack)
    is_node = selected is not None and selected.scope == "node"
    counted = query.series([span], [] if selected is None or is_node else [selected])
    hours = ((start, series) for start, series in counted if series.subject.scope == "service")
    entries = timeline.with_costs(found, hours, query.since, query.until)
    return timeline.fold(
        one for one in entries if timeline.concerns(shown, one.event) or (one.failed_requests and not is_node)
    )


def _releases(query: RecordQuery, stack: str) -> list[timeline.Entry]:
    found = [
        events.of_release(query.state, one)
        for one in releases_of(query.state, stack)
        if one.source != "existing"
    ]
    found = [replace(event, end=query.now) if event.ongoing else event for event in found]
    hours = {hour for event in found for hour in range(event.at - event.at % HOUR, event.end + 1, HOUR)}
    spans = [Span("hours", hour, hour + 1) for hour in sorted(hours)]
    return timeline.with_costs(found, query.series(spans, [subjects.of_stack(stack)]), 0, query.now)


def _render(entry: timeline.Entry, lines: list[str]) -> render.Json:
    event = entry.event
    stride = -(-len(entry.times) // MAX_TIMES)
    return {
        "time": render.timestamp(event.at),
        "end": render.timestamp(event.end),
        "times": [render.timestamp(at) for at in entry.times[::stride]],
        "kind": event.kind,
        "failed": event.failed,
        "scope": event.subject.scope,
        "subject": event.subject.name,
        "subject_id": event.subject.id,
        "count": event.count,
        "text": entry.text,
        "details": entry.details,
        "task": event.task or None,
        "lines": lines,
        "requests": entry.requests,
        "failed_requests": entry.failed_requests,
    }
