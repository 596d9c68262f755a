"""Recreates volumes whose mounts now name another network share or folder.

The Engine ignores the options of a volume that exists. So the node removes the volume once no container runs
on it, and the next container creates it again.
"""

from collections.abc import Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task, Volume
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes.mounts import NamedVolume, task_volumes, tasks_using
from swarmpy.state.cluster_state import ClusterState

Definition = NamedVolume | Volume | LocalVolume


def differs(one: Definition, other: Definition) -> bool:
    """Return whether two volumes have another driver or other options."""
    return (one.driver, one.options) != (other.driver, other.options)


def is_outside(volume: Definition) -> bool:
    """Return whether the volume's data lies outside the Engine, so that removing the volume deletes none.

    A plugin's volume does not count, because the plugin may delete the data.
    """
    return volume.driver == "local" and "device" in volume.options


def is_recreated(existing: Definition, wanted: Definition) -> bool:
    """Return whether a node creates a volume again for a task that mounts it as `wanted`."""
    return is_outside(existing) and is_outside(wanted) and differs(existing, wanted)


def tasks_in_the_way(state: ClusterState, wanted: NamedVolume, node_id: str) -> Iterator[Task]:
    """Yield the node's tasks that are meant to go on running with another definition of the volume."""
    record = state.volume_on(wanted.name, node_id)
    if record is None or not is_recreated(record, wanted):
        return
    for task in tasks_using(state, wanted.name, node_id):
        mounted = task_volumes(state, task, node_id)[wanted.name]
        if task.desired <= TaskState.RUNNING and differs(mounted, wanted):
            yield task


def is_due(state: ClusterState, node_id: str, existing: Definition, wanted: NamedVolume) -> bool:
    """Return whether the node creates the volume again for the next task whose volumes are not recorded yet.

    It does not if the last recorded task had the same mount and still ran on the old volume.
    """
    if not is_recreated(existing, wanted):
        return False
    recorded = (item for item in state.tasks_on(node_id) if item.volumes_recorded)
    earlier = sorted(recorded, key=lambda item: item.created_at, reverse=True)
    mounts = (task_volumes(state, item, item.node_id).get(wanted.name) for item in earlier)
    last = next(filter(None, mounts), None)
    return last is None or differs(last, wanted)
