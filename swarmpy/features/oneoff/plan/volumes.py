"""Where a one-off task finds its service's data, and the holds that make it the only writer."""

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import BORROWED_LABEL
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task, TaskStatus, Volume, VolumeHold
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.volume_lifecycle import records
from swarmpy.plan.volumes import replicas, restores, shared
from swarmpy.plan.volumes.affinity import exclusive_volumes, has_one_replica, sharers, stays_local
from swarmpy.plan.volumes.homes import find_home
from swarmpy.plan.volumes.mounts import is_moving, new_volume, task_volumes, tasks_using
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

NEVER = 2**63 - 1
"""The expiry time of a one-off task's volume holds. The value also identifies such holds.

They never expire, because elapsed time does not prove that a writer has stopped. Only cleanup.py ends them.
"""
WITHOUT = "or leave the volumes out with --no-volumes"


def holds(state: ClusterState) -> list[tuple[str, Volume]]:
    """Return (task ID, volume) for each volume that is held for a one-off task."""
    return [(one.hold.holder, one) for one in state.held_volumes() if one.hold and one.hold.until == NEVER]


def data_node(state: ClusterState, service: Service, task: Task) -> str:
    """Return the ID of the node with the task's volumes, or "". Raises FailedPrecondition if in doubt."""
    if isinstance(task.slot_key, str):
        return task.node_id
    if replicated := replicas.mounted_by(state, task):
        return replicated[0].node_id
    home = find_home(state, task, service)
    if home is None:
        return ""
    if home.rivals or home.elsewhere:
        raise FailedPrecondition(
            f"the data of service {service.name} is on several nodes: follow 'swarmpy explain "
            f"{service.name}', {WITHOUT}"
        )
    return home.node_id


def last_node(state: ClusterState, service: Service, task: Task) -> str:
    """Return the ID of the node where the slot may have left unrecorded data, or "".

    The cluster has no record of data in bind mounts, or in the volumes of a task that never became healthy.
    """
    if not any(mount.source for mount in task.view.container.mounts):
        return ""
    earlier = [
        other
        for other in state.tasks_of(service.id)
        if other.slot_key == task.slot_key
        and other.status.state >= TaskState.STARTING
        and other.status.container_id
        and is_usable(state.nodes.get(other.node_id))
    ]
    return max(earlier, key=lambda other: other.created_at).node_id if earlier else ""


def single_writer_names(state: ClusterState, service: Service, task: Task) -> list[str]:
    """Return the volumes that the task must have to itself.

    A volume that belongs to one slot counts under any affinity. A weak affinity lets the slot leave its data
    behind, but does not make a second writer safe.

    Without --hold, a temporary service does not claim the volumes that other services mount. Its Compose file
    asks for it to run beside those services, as a job does.
    """
    names = exclusive_volumes(state, service, task)
    is_alone = has_one_replica(service) or isinstance(task.slot_key, str)
    of_next_slot = task_volumes(state, replace(task, slot=task.slot + 1), task.node_id)
    mounted = task_volumes(state, task, task.node_id)
    for name, volume in mounted.items():
        if volume.writable and stays_local(state, volume) and (is_alone or name not in of_next_slot):
            names.add(name)
    if service.view.is_temporary and not (task.one_off and task.one_off.hold):
        mounts = sharers(state.services)
        names = {name for name in names if all(other.id == service.id for other, _ in mounts.get(name, ()))}
        names -= {name for name, volume in mounted.items() if BORROWED_LABEL in volume.labels}
    return sorted(names - service.jointly_written)


def check_available(state: ClusterState, service: Service, task: Task) -> None:
    """Raise FailedPrecondition unless the task may take its volumes now."""
    for name in task_volumes(state, task, task.node_id):
        if activity := _activity(state, service, task, name):
            raise FailedPrecondition(f"volume {name} is {activity}: try again later, {WITHOUT}")
    if task.one_off is not None and task.one_off.hold:
        return
    for name in single_writer_names(state, service, task):
        volume = state.volume_on(name, task.node_id)
        # the hold is this task's, so newer tasks wait for it
        if volume is not None and volume.hold is not None:
            continue
        own = [other for other in state.tasks_of(service.id) if other.slot_key == task.slot_key]
        for other in (*own, *tasks_using(state, name, task.node_id)):
            is_live = other.desired <= TaskState.RUNNING and other.status.state not in TERMINAL
            if is_live and other.id != task.id:
                raise FailedPrecondition(
                    f"only one task may write to volume {name}, and service {other.service_name} has one: "
                    f"run the command in that task with 'swarmpy exec {other.service_name} COMMAND', stop "
                    f"the service meanwhile with --hold, {WITHOUT}"
                )


def _activity(state: ClusterState, service: Service, task: Task, name: str) -> str:
    """Return what else is being done with the volume, or ""."""
    if name in replicas.requested_names(state, service, task) and not shared.current_copies(state, name):
        return "not yet created as a replicated volume"
    for volume in state.volumes_named(name):
        if restores.is_restoring(volume):
            return "being restored"
        if volume.node_id != task.node_id:
            continue
        if volume.hold is not None and volume.hold.holder != task.id:
            return f"held for {volume.hold.reason or 'another operation'}"
        if is_moving(volume):
            return "being moved"
        if volume.restored_from:
            return "not yet confirmed by its node since the cluster was restored"
    return ""


def take(now: int, state: ClusterState, service: Service, task: Task) -> list[Change]:
    """Return the changes that hold the task's single-writer volumes, and record its volumes as the slot's.

    The record makes the service use the data that the command writes, even if the service has never run.
    """
    as_replica = replace(task, status=TaskStatus(state=TaskState.RUNNING), volumes_recorded=False)
    changed: dict[str, Volume] = {}
    for change in records.record(now, state, {task.id: as_replica}, 1).changes:
        if isinstance(change, Put) and isinstance(change.item, Volume):
            changed[change.item.id] = change.item
    hold = VolumeHold(task.id, NEVER, f"the one-off command {task.id}")
    for name in single_writer_names(state, service, task):
        volume = state.volume_on(name, task.node_id) or new_volume(state, name, task.node_id)
        changed[volume.id] = replace(changed.get(volume.id, volume), hold=hold)
    cause = f"one-off task {task.name} uses it"
    return [Put(volume, cause) for volume in changed.values() if volume != state.volumes.get(volume.id)]


def other_users(state: ClusterState, service: Service, task: Task) -> list[Task]:
    """Return the tasks that must terminate before this one starts."""
    names = single_writer_names(state, service, task)
    return [one for name in names for one in tasks_using(state, name, task.node_id) if one.id != task.id]
