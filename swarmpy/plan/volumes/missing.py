"""Volumes that have disappeared from their node, as through the Engine's own socket.

The node checks for them just before it creates a container, and rejects the task. The record then says that
the volume is missing, and later tasks wait without a node, so that it can be imported or restored.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.volumes.affinity import protects_data
from swarmpy.plan.volumes.kept import is_optional
from swarmpy.plan.volumes.mounts import NamedVolume, has_data, is_plain, task_volumes, volume_mounts
from swarmpy.plan.volumes.scratch import is_dispensable
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def is_needed(
    state: ClusterState, service: Service | None, task: Task, requested: NamedVolume, volume: Volume
) -> bool:
    """Return whether a task would lack data if its mount created the volume again. With a device or a plugin
    the data is elsewhere, and only the definition can be lost.
    """
    if is_dispensable(state, task, requested) or volume.provisional or not protects_data(state, service):
        return False
    # one replica among several does not wait for its image's volume
    if is_optional(state, service, requested):
        return False
    if volume.driver != "local" or "device" in volume.options:
        return is_plain(requested)
    return has_data(volume)


def expected_volumes(state: ClusterState, service: Service | None, task: Task) -> tuple[str, ...]:
    """Return the sorted names of the volumes without which the task's node must not create its container."""
    if not volume_mounts(task.template) or task.status.state >= TaskState.RUNNING:
        return ()
    return tuple(volume.name for volume in _needed(state, service, task))


def _needed(state: ClusterState, service: Service | None, task: Task) -> list[Volume]:
    return [
        volume
        for name, requested in sorted(task_volumes(state, task, task.node_id).items())
        if (volume := state.volume_on(name, task.node_id))
        and is_needed(state, service, task, requested, volume)
    ]


def record(state: ClusterState, reports: Iterable[tuple[Task, tuple[str, ...]]]) -> list[Change]:
    """Record as missing the volumes that nodes could not find for these tasks."""
    gone = {
        volume.id: Put(replace(volume, missing=True), f"volume {volume.name} has disappeared")
        for task, names in reports
        for volume in _needed(state, state.services.get(task.service_id), task)
        if volume.name in names and not volume.missing
    }
    return list(gone.values())
