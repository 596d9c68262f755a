"""The advice for a volume whose node is lost: the snapshot and copies that are left, newest first."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from fnmatch import fnmatchcase

from swarmpy.model.objects import Volume
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.binds import pinned_sources
from swarmpy.plan.volumes.mounts import is_local, new_volume, node_name
from swarmpy.plan.volumes.saved import last_good, restore_command, volume_entries
from swarmpy.state.cluster_state import ClusterState

MAX_SOURCES = 4


@dataclass(frozen=True, slots=True)
class Source:
    """Data that a task could start on.

    `time` (ns) is when the data was current, or an upper bound for that unless `is_exact`.
    """

    name: str
    command: str
    time: int
    is_exact: bool = True
    is_of_lost_node: bool = False
    """Whether the snapshot was taken on the lost node.

    It is then newer than the old copies, which were left before the data came to that node.
    """


def stranded(state: ClusterState, node_id: str) -> list[Volume]:
    """Return a lost node's volumes and bind sources that replicas need, and that no failover brings back."""
    paths = (new_volume(state, one.path, node_id) for one in pinned_sources(state) if one.node_id == node_id)
    return [
        one
        for one in (*state.volumes_on(node_id), *paths)
        if is_local(one)
        and not state.replicated_named(one.name)
        and any(user.slot and state.service_named(user.service) for user in one.users)
    ]


def node_command(state: ClusterState, node_id: str) -> str:
    """Return the command that restores what is `stranded`, or "" if the snapshots have none of it."""
    if state.cluster is None or state.cluster.snapshots is None or not (lost := stranded(state, node_id)):
        return ""
    entries = volume_entries(state)
    if not any(last_good(state, entries, one) for one in lost):
        return ""
    return shlex.join(["swarmpy", "snapshot", "restore", "--from", node_name(state, node_id)])


def sources(state: ClusterState, lost: Volume) -> list[Source]:
    """Return what is left of a lost volume, newest first."""
    snapshots = list(_snapshot(state, lost))
    copies = list(_copies(state, lost))

    def rank(item: Source) -> tuple[int, bool]:
        is_older = not item.is_exact and snapshots and snapshots[0].is_of_lost_node
        return min(item.time, snapshots[0].time) if is_older else item.time, item in snapshots

    return sorted([*snapshots, *copies], key=rank, reverse=True)


def advice(state: ClusterState, lost: Volume) -> str:
    """Recommend the node's return or else the newest source, or return "" if there is none."""
    first = "start the node to keep all data; if it is gone, run" if lost.node_id in state.nodes else "run"
    text = describe_sources(state, lost)
    return f"{first} {text}" if text else ""


def describe_sources(state: ClusterState, lost: Volume) -> str:
    """Return the command for the newest source, and list all with their ages.

    The text is stored with the task, so the ages count from the loss of the node and not from now.
    """
    if not (found := sources(state, lost)[:MAX_SOURCES]):
        return ""
    node = state.nodes.get(lost.node_id)
    lost_at = node.status.since if node and not is_reachable(node) else 0
    items = [_describe(found[0], lost_at)]
    items += (f"{_describe(item, lost_at)}, with '{item.command}'" for item in found[1:])
    order = ", newest first" if len(found) > 1 else ""
    return f"'{found[0].command}'. What is left{order}: {'; '.join(items)}"


def _snapshot(state: ClusterState, lost: Volume) -> Iterator[Source]:
    if state.cluster is None or (settings := state.cluster.snapshots) is None:
        return
    command = restore_command(state, (lost.name, lost.node_id), "", overwrite=False)
    if entry := last_good(state, volume_entries(state), lost):
        yield Source("the snapshot", command, entry.taken_at, is_of_lost_node=entry.node_id == lost.node_id)
    elif lost.restored_by and not any(fnmatchcase(lost.name, pattern) for pattern in settings.exclude):
        yield Source("the snapshot that it was restored from", command, 0, is_exact=False)


def _copies(state: ClusterState, lost: Volume) -> Iterator[Source]:
    if (replicated := replicas.active(state, lost.name)) is not None:
        copy = replicated.secondary
        if copy is not None and not copy.incomplete and is_reachable(state.nodes.get(copy.node_id)):
            command = f"swarmpy volume use --node {copy.node_name} {lost.name}"
            yield Source(f"the stale copy on node {copy.node_name}", command, copy.current_until)
        return
    for item in state.volumes_named(lost.name):
        is_idle = not (item.users or item.provisional) and is_local(item)
        if is_idle and is_reachable(state.nodes.get(item.node_id)):
            node = node_name(state, item.node_id)
            command = f"swarmpy volume use --node {node} {item.name}"
            yield Source(
                f"the copy on node {node}", command, item.used_until or item.updated_at, item.used_until > 0
            )


def _describe(source: Source, lost_at: int) -> str:
    if not source.time:
        return source.name
    date = f"{datetime.fromtimestamp(source.time // SECOND, UTC):%Y-%m-%d %H:%M} UTC"
    if not source.is_exact:
        return f"{source.name} from {date} or earlier"
    return f"{source.name} from {date}" + (
        f" ({age(lost_at - source.time)} before the loss)" if lost_at else ""
    )


def age(nanoseconds: int) -> str:
    """Format a duration in its largest unit."""
    seconds = max(nanoseconds // SECOND, 0)
    for unit, length in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length} {unit}"
    return f"{seconds} s"
