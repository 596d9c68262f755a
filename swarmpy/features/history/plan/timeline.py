"""Turns events and failed requests into a timeline: repeats are folded, and each entry shows what it cost."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from swarmpy.features.history.plan import events, pause_events, route_events, subjects
from swarmpy.model.streams.records import DAY, HOUR, MINUTE, TICK, Event, Series, Subject
from swarmpy.model.text import first_few

GAPS = (10 * MINUTE, 90 * MINUTE, 6 * HOUR, 90 * DAY)
SCREEN_ENTRIES = 12
"""Repeats are folded across the shortest of the `GAPS` that leaves at most this many entries."""
TRANSITIONS = (
    events.NODE_DOWN,
    events.NODE_CHANGE,
    events.STRANDED,
    events.FAILOVER,
    events.ADDRESS,
    events.LEADER,
    pause_events.PAUSE,
)
KEPT_APART = 5
"""How many of a transition's latest repeats are never folded.

They stay separate so that the reader sees what happened between them.
"""
MARGINS = {
    events.RELEASE: (0, 0),
    events.UPDATE: (0, 0),
    events.NODE_DOWN: (2 * TICK, MINUTE),
    events.FAILOVER: (2 * TICK, MINUTE),
    events.TASK: (TICK, TICK),
    events.MEMORY: (TICK, TICK),
    route_events.ROUTE: (TICK, 0),
    route_events.EJECTION: (MINUTE // 2, 0),
}
"""For how long before and after an event a failed request counts for it. Earlier kinds take precedence."""
MAX_NAMES = 5


@dataclass(slots=True)
class Entry:
    """An event with its repeats, and the requests to its services in that time."""

    event: Event
    times: list[int] = field(default_factory=list)
    requests: int = 0
    failed_requests: int = 0

    @property
    def text(self) -> str:
        """What happened, how often and where."""
        event = self.event
        where = f" on {first_few(event.nodes, MAX_NAMES)}" if event.nodes else ""
        if event.kind == events.TASK:
            tasks = "a task" if event.count == 1 else f"{event.count:,} tasks"
            return f"{tasks} failed{where}: {event.text}"
        text = event.text
        if event.kind == events.MEMORY:
            text += where
        if event.count > 1 and event.kind != events.REQUESTS:
            text += f" ({event.count:,} times)"
        return text

    @property
    def details(self) -> tuple[str, ...]:
        """Further lines about it."""
        if self.event.services:
            return (
                f"it ran tasks of {first_few(sorted({one.name for one in self.event.services}), MAX_NAMES)}",
            )
        return self.event.details


def concerns(selected: Subject | None, event: Event) -> bool:
    """Return whether an event belongs in the timeline of a subject, or with None in that of the cluster."""
    if selected is None or event.subject.scope == "cluster" or subjects.includes(selected, event.subject):
        return True
    if selected.scope == "node":
        return selected.name in event.nodes
    if event.subject.scope == "stack":
        return event.subject.name == selected.stack
    # A node's events concern every stack and service, because requests to a route may arrive at any node.
    return event.kind in (events.NODE_DOWN, events.NODE_CHANGE, events.NODE_FAULT, events.ADDRESS)


def with_costs(
    found: Iterable[Event], hours: Iterable[tuple[int, Series]], since: int, until: int
) -> list[Entry]:
    """Return an entry for each event, and entries for the failed requests that coincide with no event.

    `hours` has the services' series, each with the start of its hour. Every request counts for one entry at
    most, so the entries add up to the failures in the range.
    """
    entries = [Entry(event, [event.at]) for event in _without_killed_tasks(list(found))]
    by_hour: dict[int, list[Entry]] = {}
    for entry in sorted((one for one in entries if one.event.kind in MARGINS), key=_precedence):
        first, last = _window(entry.event)
        for hour in range(first - first % HOUR, last + 1, HOUR):
            by_hour.setdefault(hour, []).append(entry)
    for hour, series in hours:
        if not series.requests:
            continue
        claimants = [one for one in by_hour.get(hour, ()) if _affects(one.event, series.subject)]
        if not (claimants or series.errors):
            continue
        errors = series.errors or [0] * len(series.requests)
        unclaimed = set(_ticks(hour, since, until))
        for entry in claimants:
            ticks = unclaimed.intersection(_ticks(hour, *_window(entry.event)))
            unclaimed -= ticks
            entry.requests += sum(series.requests[tick] for tick in ticks)
            entry.failed_requests += sum(errors[tick] for tick in ticks)
        entries += _bursts(hour, series, sorted(tick for tick in unclaimed if errors[tick]))
    return entries


def _without_killed_tasks(found: list[Event]) -> Iterator[Event]:
    """Leave out the TASK events that duplicate a MEMORY event, which says more: it names the limit.

    A TASK event can count several tasks, but names only the first. So it is kept if it counts more tasks than
    were killed for memory.
    """
    first_tasks: set[str] = set()
    kills: Counter[tuple[str, int]] = Counter()
    for event in found:
        if event.kind == events.MEMORY and event.variant == events.FATAL:
            first_tasks.add(event.task)
            kills[event.subject.id, event.at // events.WINDOW] += event.count
    for event in found:
        was_killed = event.kind == events.TASK and event.task in first_tasks
        if not was_killed or event.count > max(1, kills[event.subject.id, event.at // events.WINDOW]):
            yield event


def _precedence(entry: Entry) -> tuple[int, bool, int]:
    """Where two events of a kind share a tick, a failure comes first, and then the more recent one."""
    return list(MARGINS).index(entry.event.kind), not entry.event.failed, -entry.event.at


def _window(event: Event) -> tuple[int, int]:
    before, after = MARGINS[event.kind]
    return event.at - before, event.end + after


def _ticks(hour: int, first: int, last: int) -> range:
    """Return the ticks of an hour that overlap the time from `first` to `last`."""
    return range(max(0, (first - hour) // TICK), min(HOUR // TICK, (last - hour) // TICK + 1))


def _affects(event: Event, service: Subject) -> bool:
    """Return whether an event can explain a service's failed requests.

    A lost node or a failover affects all services of the stacks involved, because it may take a stack's
    database away.
    """
    if event.kind in (events.NODE_DOWN, events.FAILOVER):
        involved = (event.subject, *event.services)
        return any(one.id == service.id or (one.stack and one.stack == service.stack) for one in involved)
    return subjects.includes(event.subject, service)


def _bursts(hour: int, series: Series, failing: list[int]) -> Iterator[Entry]:
    """Yield an entry for each run of ticks with failed requests."""
    runs: list[list[int]] = []
    for tick in failing:
        if not runs or (tick - runs[-1][-1]) * TICK > GAPS[0]:
            runs.append([])
        runs[-1].append(tick)
    for run in runs:
        at = hour + run[0] * TICK
        end = hour + (run[-1] + 1) * TICK
        event = Event(
            kind=events.REQUESTS,
            subject=series.subject,
            at=at,
            end=end,
            text="errors or timeouts",
            failed=True,
        )
        yield Entry(
            event, [at], sum(series.requests[run[0] : run[-1] + 1]), sum(series.errors[tick] for tick in run)
        )


def fold(entries: Iterable[Entry]) -> list[Entry]:
    """Return the entries in order of time, with repeats folded into their first occurrence."""
    ordered = sorted(entries, key=lambda entry: (entry.event.at, entry.event.release))
    for gap in GAPS:
        ordered = _fold(ordered, gap)
        if len(ordered) <= SCREEN_ENTRIES:
            break
    return ordered


def _fold(ordered: list[Entry], gap: int) -> list[Entry]:
    folded: list[Entry] = []
    latest: dict[tuple[str, Subject, str], Entry] = {}
    remaining = Counter((one.event.kind, one.event.subject, one.event.variant) for one in ordered)
    for entry in ordered:
        event = entry.event
        key = (event.kind, event.subject, event.variant)
        stays_apart = event.kind in TRANSITIONS and remaining[key] <= KEPT_APART
        remaining[key] -= 1
        if key in latest and event.at - latest[key].event.end <= gap and not stays_apart:
            latest[key].event = events.repeated(latest[key].event, event)
        else:
            latest[key] = Entry(event)
            folded.append(latest[key])
        latest[key].times += entry.times
        latest[key].requests += entry.requests
        latest[key].failed_requests += entry.failed_requests
    return folded
