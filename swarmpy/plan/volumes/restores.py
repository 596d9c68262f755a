"""Restores of volumes from snapshots, and which tasks wait for one.

A restore is part of the record of the copy whose place it takes, usually one on a lost node.
"""

from swarmpy.model.objects import Task, Volume, VolumeRestore
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.plan.volumes.mounts import mounts_name, mounts_volume, task_volumes, user_of
from swarmpy.state.cluster_state import ClusterState


def restore_of(volume: Volume) -> VolumeRestore:
    """Return the restore of a volume that has one."""
    assert volume.restore is not None
    return volume.restore


def is_restoring(volume: Volume) -> bool:
    """Return whether the volume has a restore that runs, is queued or will be tried again."""
    return volume.restore is not None and not (volume.restore.requested and volume.restore.phase == "failed")


def awaited_volume(state: ClusterState, task: Task) -> Volume | None:
    """Return a volume whose restore must end before the pending task may start."""
    user = user_of(task)
    names = task_volumes(state, task, task.node_id)
    related = [*state.volumes_of(user), *(item for name in names for item in state.volumes_named(name))]
    awaited = [item for item in related if is_restoring(item) and _waits_for(state, task, item)]
    return max(awaited, key=lambda item: bool(restore_of(item).error), default=None)


def _waits_for(state: ClusterState, task: Task, volume: Volume) -> bool:
    restore = restore_of(volume)
    user = user_of(task)
    if task.node_id and restore.target:
        return restore.target == task.node_id and mounts_name(state, task, restore.name, task.node_id)
    if not mounts_volume(state, task, volume):
        return False
    if task.node_id:  # a global task may get any copy, unless its node has one
        there = state.volume_on(name_for(state, task, volume, task.node_id), task.node_id)
        return there is None or there is volume or there.provisional
    others = [item for item in state.volumes_named(volume.name) if item.restore is None]
    if user in volume.users or any(user in item.users for item in others):
        return user in volume.users
    return bool(restore.target) or not any(item.restored_by for item in others)


def originals_of_partial_restore(state: ClusterState, task: Task) -> list[Volume]:
    """Return the copies that a restore replaced, if their node has returned with the task's other volumes.

    A move would then combine a snapshot's data with later data, such as a database with a newer WAL.
    """
    user = user_of(task)
    mounted = [item for item in state.volumes_of(user) if mounts_volume(state, task, item)]
    current = [item for item in mounted if user in item.users]
    node_ids = {item.node_id for item in current if is_reachable(state.nodes.get(item.node_id))}
    originals = []
    for volume in current:
        for node_id in sorted(predecessors(state, volume) & node_ids):
            original = state.volume_on(volume.name, node_id)
            if original and user in original.left_by and not _was_used_after(state, volume, original):
                originals.append(original)
    return originals


def _was_used_after(state: ClusterState, volume: Volume, original: Volume) -> bool:
    """Return whether a task may have written to the volume since it took the original's place."""
    return any(
        task.updated_at >= (original.used_until or original.updated_at) and mounts_volume(state, task, volume)
        for task in state.tasks_on(volume.node_id)
    )


def name_for(state: ClusterState, task: Task, volume: Volume, node_id: str) -> str:
    """Return the name under which the task would mount the volume on another node."""
    here, there = (task_volumes(state, task, key) for key in (volume.node_id, node_id))
    return dict(zip(here, there, strict=False)).get(volume.name, volume.name)
