"""Which logs the history records, and which it deletes when a node is at its size limit."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from swarmpy.features.history.plan import settings
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL
from swarmpy.model.labels.history import opts_out
from swarmpy.model.messages import LogSettings, RoutedService
from swarmpy.model.objects import Service
from swarmpy.model.streams.kept_logs import Chunk, Source
from swarmpy.state.cluster_state import ClusterState

RETENTION = 7 * 86400 * 10**9


def log_settings(state: ClusterState) -> LogSettings:
    """Return what every agent needs to know to record its logs."""
    return LogSettings(
        limit=settings.limit(state),
        purges=settings.purges(state),
        excluded=tuple(service.id for service in state.services if is_excluded(service)),
        routed=tuple(filter(None, map(as_routed, state.services))),
    )


def is_excluded(service: Service | None) -> bool:
    """Return whether the service has opted out, if only in an update that has yet to take effect."""
    return service is not None and (opts_out(service.view.labels) or opts_out(service.requested.view.labels))


def as_routed(service: Service | None) -> RoutedService | None:
    """Return what a node stores with the service's requests, or None if it has no route."""
    if service is None or ROUTES_LABEL not in service.view.labels:
        return None
    stack = service.view.labels.get(NAMESPACE_LABEL, "")
    return RoutedService(id=service.id, name=service.name, stack=stack, created_at=service.created_at)


def is_own(state: ClusterState, node_id: str, source: Source) -> bool:
    """Return whether a node may have lines of this source. A removed task can no longer be checked."""
    task = state.tasks.get(source.task)
    if task is not None:
        claimed = (source.node, source.service, source.service_name)
        if (task.node_id, task.service_id, task.service_name) != claimed:
            return False
    return source.node == node_id


def account_of(source: Source) -> str:
    """Return whose share of a node's time and space the source uses. All tasks of a service have one."""
    return f"{source.kind}/{source.service_name}"


def evictions(usage: Mapping[str, int], excess: int) -> dict[str, int]:
    """Return the bytes that each account must give up to free `excess`.

    The largest accounts are cut down to a common size, so none loses a line while another holds more.
    """
    room = max(0, sum(usage.values()) - excess)
    sizes = sorted(usage.values())
    for index, size in enumerate(sizes):
        share = room // (len(sizes) - index)
        if size > share:
            return {account: used - share for account, used in usage.items() if used > share}
        room -= size
    return {}


def fold_gaps(gaps: Iterable[Chunk]) -> list[Chunk]:
    """Return one gap for each node, service and reason, so that their number stays small."""
    folded: dict[tuple[Source, str], Chunk] = {}
    for gap in gaps:
        source = replace(gap.source, task="", slot=0, started=0)
        so_far = folded.get((source, gap.missing), replace(gap, source=source, count=0))
        folded[source, gap.missing] = replace(
            so_far,
            first=min(so_far.first, gap.first),
            last=max(so_far.last, gap.last),
            count=so_far.count + gap.count,
        )
    return list(folded.values())
