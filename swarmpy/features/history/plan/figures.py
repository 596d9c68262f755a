"""Adds the nodes' samples up to minutes and hours, and those to the figures that users see."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import zip_longest

from msgspec.structs import replace

from swarmpy.features.history.plan import subjects
from swarmpy.model.objects import Node
from swarmpy.model.streams.records import (
    BACKLOG,
    HOUR,
    MINUTE,
    RETENTION,
    TICK,
    Period,
    Sample,
    Series,
    Span,
    Subject,
    Use,
)
from swarmpy.model.streams.traffic import Counts
from swarmpy.state.cluster_state import ClusterState

MAX_REQUESTS = 1 << 32
"""More requests than this in one tick of one node are not believed."""


def checked(now: int, state: ClusterState, node: Node, sample: Sample) -> Sample | None:
    """Return what is believed of a sample: a node speaks only of the recent past and of its own tasks."""
    if sample.at % TICK or not now - 2 * BACKLOG <= sample.at <= now:
        return None
    own = {task.source_id for task in state.tasks_on(node.id) if task.source_id in state.services}
    requests = {}
    for name, counts in sample.requests.items():
        service = state.service_named(name)
        if service is not None and service.view.routes and max(counts.values) < MAX_REQUESTS:
            requests[name] = counts
    return replace(
        sample,
        services={key: use for key, use in sample.services.items() if key in own},
        requests=requests,
        kills=tuple(
            kill for kill in sample.kills if kill.service in own and abs(kill.at - sample.at) < BACKLOG
        ),
    )


def with_replicated_volumes(state: ClusterState, node: Node, sample: Sample) -> Sample:
    """Add the node's replicated volumes to its services' disk use. The node does not measure those."""
    services = dict(sample.services)
    for volume in state.replicated_volumes:
        record = state.volume_on(volume.name, node.id)
        if record is None or not volume.serving or volume.node_id != node.id:
            continue
        for name in {user.service for user in record.users}:
            service = state.service_named(name)
            if service is not None and service.id in services:
                use = services[service.id]
                services[service.id] = replace(
                    use, disk=use.disk + volume.capacity * volume.used_percent // 100
                )
    return replace(sample, services=services)


def add_sample(period: Period, state: ClusterState, node: Node, sample: Sample) -> None:
    """Add a checked sample to its period, unless an earlier leader has done so."""
    if sample.at <= period.cursors.get(node.id, -1):
        return
    period.cursors[node.id] = sample.at
    period.samples += 1
    tick = (sample.at - period.start) // TICK
    host = _series(period, subjects.of_node(node))
    if sample.host is not None:
        _add_use(host, tick, sample.host)
    for key, use in sample.services.items():
        _add_use(_series(period, subjects.of_service(state.services[key])), tick, use)
    for kill in sample.kills:
        if kill.limit:  # the task reached it, most likely between two samples
            peak = Use(memory_peak=kill.limit, memory_limit=kill.limit)
            _accumulate(_series(period, subjects.of_service(state.services[kill.service])), peak)
    for name, counts in sample.requests.items():
        if service := state.service_named(name):
            _add_requests(_series(period, subjects.of_service(service)), tick, counts)
            _add_requests(host, tick, counts)


def _series(period: Period, subject: Subject) -> Series:
    if subject.id not in period.series:
        period.series[subject.id] = Series(subject, bytearray(period.length // TICK))
    return period.series[subject.id]


def _add_use(series: Series, tick: int, use: Use) -> None:
    series.sampled[tick] = 1
    _accumulate(series, use)


def _accumulate(total: Series | Total, part: Use | Series) -> None:
    total.cpu += part.cpu
    total.memory += part.memory
    total.disk += part.disk
    total.disk_peak = max(total.disk_peak, part.disk if isinstance(part, Use) else part.disk_peak)
    total.cpu_peak = max(total.cpu_peak, part.cpu_peak)
    total.disk_limit = max(total.disk_limit, part.disk_limit)
    if part.memory_peak >= total.memory_peak:  # a peak is shown against the limit that applied to it
        total.memory_peak = part.memory_peak
        total.memory_limit = part.memory_limit


def _add_requests(series: Series, tick: int, counts: Counts) -> None:
    series.requests = series.requests or [0] * len(series.sampled)
    series.requests[tick] += counts.requests
    series.latency = _add_buckets(series.latency, counts.latency)
    if counts.errors:
        series.errors = series.errors or [0] * len(series.sampled)
        series.errors[tick] += counts.errors


def _add_buckets(one: Iterable[int], other: Iterable[int]) -> list[int]:
    return [first + second for first, second in zip_longest(one, other, fillvalue=0)]


@dataclass(slots=True)
class Total:
    """The sum of a subject's series over several periods."""

    sampled_ticks: int = 0
    known_ticks: int = 0
    """Also counts the ticks with only requests, as when a service had no running task."""
    cpu: float = 0.0
    cpu_peak: int = 0
    memory: float = 0.0
    memory_peak: int = 0
    memory_limit: int = 0
    disk: float = 0.0
    disk_peak: int = 0
    disk_limit: int = 0
    requests: int = 0
    errors: int = 0
    latency: list[int] = field(default_factory=list)

    def add(self, series: Series) -> None:
        """Include another period."""
        _accumulate(self, series)
        sampled = series.sampled.count(1)
        if sampled:  # a service's volumes may be on several nodes, each of which sends a sample
            self.disk_peak = max(self.disk_peak, round(series.disk / sampled))
        self.sampled_ticks += sampled
        self.known_ticks += max(sampled, len(series.requests) - series.requests.count(0))
        self.requests += sum(series.requests)
        self.errors += sum(series.errors)
        if series.latency:
            self.latency = _add_buckets(self.latency, series.latency)

    def figures(self) -> dict[str, float | None]:
        """Return the figures as the API names them. What was not measured is None, never 0."""
        ticks = self.sampled_ticks or 1
        found: dict[str, float | None] = {
            "cpu_percent": round(self.cpu / ticks / 10_000, 2),
            "cpu_peak_percent": round(self.cpu_peak / 10_000, 2),
            "memory_bytes": round(self.memory / ticks),
            "memory_peak_bytes": self.memory_peak,
            "memory_limit_bytes": self.memory_limit or None,
            "disk_bytes": round(self.disk / ticks) or None,
            "disk_peak_bytes": self.disk_peak or None,
            "disk_limit_bytes": self.disk_limit or None,
        }
        if not self.sampled_ticks:
            found = dict.fromkeys(found)
            if self.memory_peak:  # a task was killed before its first sample
                found.update(memory_peak_bytes=self.memory_peak, memory_limit_bytes=self.memory_limit)
        seconds = (self.known_ticks or 1) * TICK / 1e9
        found["requests"] = self.requests
        found["requests_per_second"] = round(self.requests / seconds, 3)
        found["errors"] = self.errors
        counts = Counts(latency=tuple(self.latency))
        for rank in (50, 95, 99):
            latency = counts.percentile(rank / 100)
            found[f"p{rank}_ms"] = latency and round(latency, 1)
        return found


def spans(now: int, since: int, until: int, step: int) -> list[Span]:
    """Return the records that cover a range once, for points of `step` ns or, if that is 0, for a total.

    Whole hours are read as hours where the step allows it. Where minutes have expired, the range grows to
    whole hours.
    """
    first_minute = _round_up(now - RETENTION["minutes"], HOUR)
    since -= since % (HOUR if since < first_minute else MINUTE)
    until = _round_up(until, HOUR if until < first_minute else MINUTE)
    first_hour = _round_up(since, HOUR)
    end_of_hours = until - until % HOUR
    if step % HOUR:
        end_of_hours = min(end_of_hours, first_minute)
    if first_hour >= end_of_hours:
        return [Span("minutes", since, until)]
    return [
        Span("minutes", since, first_hour),
        Span("hours", first_hour, end_of_hours),
        Span("minutes", end_of_hours, until),
    ]


def _round_up(at: int, length: int) -> int:
    return at + -at % length
