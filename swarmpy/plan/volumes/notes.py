"""Messages about volumes that tasks have left behind, or are about to."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Task, Volume, VolumeUser
from swarmpy.plan.volumes.affinity import NONE, REQUIRED, affinity_of, keeps_data_of
from swarmpy.plan.volumes.copies import is_old_copy, start_elsewhere
from swarmpy.plan.volumes.mounts import is_local, node_name, task_volumes, user_of, volume_mounts
from swarmpy.state.snapshot import ClusterState
from swarmpy.state.table import changed_ids


def left_behind(state: ClusterState, tasks: Iterable[Task]) -> list[str]:
    """Name the volumes on other nodes that hold earlier data of these live tasks' slots, and the volumes
    that they no longer share with another service.
    """
    notes: dict[str, None] = {}
    for task in tasks:
        if not (volume_mounts(task.template) and task.node_id and task.desired <= TaskState.RUNNING):
            continue
        user = user_of(task)
        if not user.slot or affinity_of(state, state.services.get(task.service_id)) == NONE:
            continue
        for volume in state.volumes_of(user):
            if volume.node_id != task.node_id and keeps_data_of(state, task, volume):
                here = state.volume_on(volume.name, task.node_id)
                resumed = here is not None and (here.resumed or is_old_copy(here, user))
                note = (
                    f"{user.name} left volume {volume.name} behind on node "
                    f"{node_name(state, volume.node_id)}: its task on node {node_name(state, task.node_id)} "
                    "does not have that data"
                )
                notes[f"{note}, and uses that node's older copy" if resumed else note] = None
            elif volume.node_id == task.node_id and keeps_data_of(state, task, volume):
                notes |= dict.fromkeys(_no_longer_shared(state, user, volume))
    return list(notes)


def _no_longer_shared(state: ClusterState, user: VolumeUser, volume: Volume) -> Iterator[str]:
    present = {item.service for item in volume.users}
    for other in volume.left_by:
        if other.service not in present and state.service_named(other.service) is not None:
            yield (
                f"{user.name} uses volume {volume.name} on node {node_name(state, volume.node_id)}, which "
                f"{other.name} has left: they no longer share that data"
            )


def newly_left_behind(old: ClusterState, new: ClusterState) -> Iterator[tuple[Volume, VolumeUser]]:
    """Yield the volumes that a slot has left behind between two states, each with that slot."""
    for key in sorted(changed_ids(old.volumes, new.volumes)):
        before, after = old.volumes.get(key), new.volumes.get(key)
        if before is not None and after is not None:
            for user in sorted(set(after.left_by) & set(before.users)):
                if affinity_of(new, new.service_named(user.service)) != NONE:
                    yield after, user
        elif before is not None and before.node_id not in new.nodes:  # the record went with its node
            for user in before.users:
                service = new.service_named(user.service)
                if user.slot and service is not None and affinity_of(new, service) != NONE:
                    yield before, user


def departure_warnings(state: ClusterState, node: Node, tasks: Iterable[Task]) -> list[str]:
    """Name the volumes that stay on a node which `tasks` must leave, and what becomes of those tasks."""
    warnings: dict[str, None] = {}
    for task in sorted(tasks, key=user_of):
        user, affinity = user_of(task), affinity_of(state, state.services.get(task.service_id))
        for name, requested in task_volumes(state, task, node.id).items():
            if not user.slot or affinity == NONE or not is_local(state.volume_on(name, node.id) or requested):
                continue
            outcome = (
                f"waits until it can run there again, or until 'swarmpy volume move {name} --to NODE'"
                if affinity == REQUIRED
                else start_elsewhere(state, user, [name], node.id)
            )
            warnings[f"volume {name} stays on node {node.hostname}: {user.name} {outcome}"] = None
    return list(warnings)
