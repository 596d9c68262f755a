"""Finds signs in the cluster state that a new version's data was exposed, for example to clients.

The node watches for all other kinds of access. An exposure is recorded in the same Raft entry that causes it,
so no change of leader and no removal of a task can hide it. A checkpoint with such a `reason` is never put
back automatically.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model.ids import volume_id
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Checkpoint, Task, Volume
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.volumes import data
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def record(state: ClusterState, changes: Iterable[Change]) -> Iterator[Change]:
    """Yield the checkpoints whose data a command's `changes` expose, each with the reason."""
    for _, checkpoint in sorted(state.indexes["checkpoint", "unexposed"].get("", {}).items()):
        reasons = (_exposure(state, checkpoint, change) for change in changes)
        if reason := next(filter(None, reasons), ""):
            yield Put(replace(checkpoint, reason=reason), reason)


def _exposure(state: ClusterState, checkpoint: Checkpoint, change: Change) -> str:
    if isinstance(change, Delete):
        records = [("volume", volume_id(name, checkpoint.node_id)) for name in checkpoint.volumes]
        return "the data has left its node" if change.key in records else ""
    item = change.item
    if isinstance(item, Volume) and item.name in checkpoint.volumes and item.hold is not None:
        return f"the volume was held for {item.hold.reason or 'another operation'}"
    if isinstance(item, Task) and item.service_name == checkpoint.service and not item.one_off:
        return of_task(state, checkpoint, item)
    return ""


def of_task(state: ClusterState, checkpoint: Checkpoint, task: Task) -> str:
    """Return how the task may expose the data in a way that the checkpoint's node does not watch, or ""."""
    if task.only_pulls or task.view.container.image == checkpoint.image:
        return ""
    if task.status.state is TaskState.RUNNING:
        return "the new version was given traffic"
    if task.node_id != checkpoint.node_id:
        return "the new version ran on another node"
    if partners(state, state.services.get(task.service_id)):
        return "other services share the new version's namespaces"
    for source in (one.source for one in data.classify(state, task) if one.is_reused):
        if source not in checkpoint.volumes:  # it may hold a socket, or the other half of the migration
            return f"the new version also writes to {source}, which has no copy"
    return ""
