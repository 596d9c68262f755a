"""`/swarmpy/v1/history/figures`: what services and nodes have used and served."""

from collections import defaultdict

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.features.history.api.record_query import RecordQuery, seconds
from swarmpy.features.history.plan import figures, subjects
from swarmpy.features.history.port.records import RecordStore
from swarmpy.model.errors import NotFound
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.records import MINUTE, RETENTION, Span, Subject
from swarmpy.plan.access.roles import READ

MAX_POINTS = 20_000


class FiguresApi:
    """The handler for recorded figures."""

    def __init__(self, context: ApiContext, store: RecordStore) -> None:
        self._context = context
        self._store = store

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/history/figures", self.figures, READ)]

    async def figures(self, request: web.Request) -> web.Response:
        """Report on each ?ref=, or on everything: a total and, with ?step=, a point for each interval."""
        state = await self._context.control().read_state()
        query = RecordQuery(request, self._context.clock.now(), state, self._store)
        step = seconds(request, "step", 0)
        if step % MINUTE or not 0 <= step <= RETENTION["hours"]:
            raise HttpError(400, "invalid step: use whole minutes, up to 90 days")
        references = request.query.getall("ref", [])
        series = await query.run(lambda: _series(query, references, step))
        return render.json_response(query.header() | {"step": step // SECOND, "series": series})


def _select(query: RecordQuery, references: list[str], spans: list[Span]) -> list[Subject]:
    try:
        return [subjects.resolve(query.state, reference, ()) for reference in references]
    except NotFound:
        recorded = dict.fromkeys(series.subject for _, series in query.series(spans))
        return [subjects.resolve(query.state, reference, recorded) for reference in references]


def _series(query: RecordQuery, references: list[str], step: int) -> list[render.Json]:
    since = query.since - query.since % (step or 1)
    spans = figures.spans(query.now, since, query.until, step)
    selected = _select(query, references, spans)
    totals = defaultdict[tuple[str, str], figures.Total](figures.Total)
    points = defaultdict[tuple[tuple[str, str], int], figures.Total](figures.Total)
    for start, series in query.series(spans, selected):
        key = (series.subject.scope, series.subject.name)
        totals[key].add(series)
        if step:
            points[key, start - start % step].add(series)
        if len(points) > MAX_POINTS:
            raise HttpError(
                400, f"more than {MAX_POINTS:,} points: use a longer step, or name fewer services"
            )
    rows: dict[tuple[str, str], render.Json] = {
        (scope, name): {"scope": scope, "name": name, "total": totals[scope, name].figures(), "points": []}
        for scope, name in sorted(totals)
    }
    for (owner, start), total in points.items():
        rows[owner]["points"].append({"time": render.timestamp(start), **total.figures()})
    return list(rows.values())
