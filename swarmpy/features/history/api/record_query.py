"""A user's request for recorded figures and events: its range of time, and the records that it may read."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api.context import restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.features.history.plan import records, settings, subjects
from swarmpy.features.history.plan.rights import Rights
from swarmpy.features.history.port.records import RecordStore
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.records import DAY, HOUR, RETENTION, Event, Series, Span, Subject
from swarmpy.state.cluster_state import ClusterState

OFF = "the history is off, so nothing new is recorded: turn it on with 'swarmpy swarm update --history on'"


def seconds(request: web.Request, name: str, default: int) -> int:
    """Return a parameter in whole seconds as ns. Raises HttpError 400."""
    text = request.query.get(name, "")
    if not text:
        return default
    if not re.fullmatch(r"-?[0-9]{1,30}", text):
        raise HttpError(400, f"invalid parameter {name}: use a whole number of seconds")
    return int(text) * SECOND


class RecordQuery:
    """Reads this manager's records within `run`. Everything that it yields has passed the user's rights."""

    def __init__(self, request: web.Request, now: int, state: ClusterState, store: RecordStore) -> None:
        self.now = now
        self.state = state
        self._store = store
        self._rights = Rights(state, restricted_user())
        self._problems: dict[str, None] = {}
        since = seconds(request, "since", -HOUR)
        if since < 0:
            since += now
        until = seconds(request, "until", max(now, since))
        if until < since:
            raise HttpError(400, "parameter until is before since: swap them")
        oldest = now - RETENTION["hours"]
        self.since = min(max(since, oldest), now)
        self.until = min(max(until, oldest), now)

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a job that reads records, off the event loop. Raises HttpError."""
        try:
            with plain_errors():
                return await self._store.run(job)
        except OSError as error:
            raise HttpError(503, f"cannot read the history: {error}. Ask another manager.") from None

    def header(self) -> render.Json:
        """Return the fields that every reply has."""
        notices = [f"this manager's history may have gaps: {problem}" for problem in self._problems]
        if not settings.enabled(self.state):
            notices.append(OFF)
        return {
            "since": render.timestamp(self.since),
            "until": render.timestamp(self.until),
            "enabled": settings.enabled(self.state),
            "notices": notices,
        }

    def series(self, spans: Iterable[Span], selected: Sequence[Subject] = ()) -> Iterator[tuple[int, Series]]:
        """Yield the series of the `selected` subjects, or of all, each with the start of its period."""
        for span in spans:
            for start, series in records.unpack_series(
                self._store.read(span), [one.name for one in selected]
            ):
                if selected and not any(subjects.includes(one, series.subject) for one in selected):
                    continue
                if series.subject.scope == "node" and self._rights.is_limited:
                    # The requests through a node include those to other users' stacks.
                    yield start, replace(series, requests=[], errors=[], latency=[])
                elif self._may_read(series.subject, start):
                    yield start, series
            self._problems.update(dict.fromkeys(self._store.problems(span)))

    def events(self) -> Iterator[Event]:
        """Yield the events that overlap the range. A release that is still running lasts until now."""
        span = Span("events", self.since - DAY, self.until + 1)
        for stored in records.unpack(self._store.read(span), Event):
            event = stored
            if event.ongoing and event.variant in self.state.releases:
                event = replace(event, end=max(event.end, self.now))
            if event.end >= self.since and event.at <= self.until and self._may_read(event.subject, event.at):
                yield replace(
                    event, services=tuple(one for one in event.services if self._may_read(one, event.at))
                )
        self._problems.update(dict.fromkeys(self._store.problems(span)))

    def _may_read(self, subject: Subject, at: int) -> bool:
        if subject.scope in ("node", "cluster"):
            return True
        service_id = subject.id if subject.scope == "service" else ""
        return self._rights.may_read(subject.stack, at, service_id)
