"""What a search says about the lines that it cannot show."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from swarmpy.features.history.plan import settings
from swarmpy.features.history.plan.log_retention import RETENTION, is_excluded
from swarmpy.model.objects import Service
from swarmpy.model.specs.container import JSON_FILE
from swarmpy.model.streams.kept_logs import EVICTED, OUTPUT, Chunk, Query, Source
from swarmpy.state.cluster_state import ClusterState

_MINUTE = 60 * 10**9
TAIL_TOO_LARGE = "--tail asks for more than a manager can hold back, so earlier lines may be shown too"


def format_time(at: int) -> str:
    """Format a time (ns) as --since accepts it."""
    return f"{datetime.fromtimestamp(at // 10**9, UTC):%Y-%m-%dT%H:%M:%SZ}"


def of_settings(now: int, state: ClusterState, query: Query, services: Sequence[Service]) -> Iterator[str]:
    """Yield why the history has nothing for a part of the query."""
    if not settings.enabled(state):
        yield "the history is off, so older lines are missing: see 'swarmpy swarm update --history on'"
        return
    if 0 < query.since < now - RETENTION - _MINUTE:
        yield f"the history keeps seven days, so lines before {format_time(now - RETENTION)} may be missing"
    for service in services:
        if is_excluded(service):
            yield f"service {service.name} has --log-history false, so its older lines are not kept"


def of_driver(source: Source) -> str:
    """Describe a task whose service, cluster or Engine has chosen another log driver."""
    return f"service {source.service_name} does not log to {JSON_FILE}, so its older lines are not kept"


def of_gap(holder: str, gap: Chunk) -> str:
    """Describe a gap in the history that the node named `holder` has."""
    service = gap.source.service_name or "no service"
    what = f"lines of {service}" if gap.source.kind == OUTPUT else f"requests to {service}"
    when = f"between {format_time(gap.first)} and {format_time(gap.last)}"
    if gap.missing == EVICTED:
        return (
            f"node {holder} deleted {gap.count} {what} from {when}, to stay under its size limit: raise "
            "that with 'swarmpy swarm update --history SIZE'"
        )
    amount = f"about {gap.count}" if gap.count else "some"
    return f"node {gap.source.node_name} fell behind, and dropped {amount} {what} from its history {when}"


def of_damage(holder: str, hour: int) -> str:
    """Describe a damaged file."""
    start = format_time(hour)
    return f"the history on node {holder} is damaged for the hour from {start}: lines may be missing"
