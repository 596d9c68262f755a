"""Keeps the `Volume` and `BindSource` objects current: records those of tasks that ran, and drops those of
removed nodes.

Each task is recorded once and then marked, so that task history cannot undo a move or a removal. Tasks that
a version without these records started are unmarked, so they are recorded after the upgrade.
"""

from collections.abc import Mapping
from difflib import get_close_matches
from heapq import nsmallest
from operator import attrgetter

from msgspec.structs import replace

from swarmpy.model.labels.volumes import AUTO
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindSource, ImageVolume, Task, Volume, VolumeUser
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.plan.volumes import binds, data, definitions, replicas
from swarmpy.plan.volumes.affinity import affinity_of, has_one_replica, shared_by
from swarmpy.plan.volumes.copies import is_old_copy
from swarmpy.plan.volumes.homes import is_pinned
from swarmpy.plan.volumes.lineage import as_old_copy
from swarmpy.plan.volumes.mounts import (
    is_local,
    mounts_volume,
    new_volume,
    task_volumes,
    user_of,
    volume_mounts,
)
from swarmpy.plan.volumes.shared import followed_volumes, node_of
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_REMOVED_SERVICES = 20
"""Removed services that a volume remembers as users, in case they are created again."""


def has_run(task: Task) -> bool:
    """Return whether the task has been running.

    A task that never became healthy does not tie its slot to a node.
    """
    return task.status.state in (TaskState.RUNNING, TaskState.COMPLETE) or task.ran_for > 0


def is_unrecorded(task: Task) -> bool:
    """Return whether the task ran with named volumes that are not on record yet. A canary's slot never
    becomes a user, because it does not last.
    """
    is_due = bool(volume_mounts(task.template)) and not task.volumes_recorded and has_run(task)
    return is_due and not task.is_canary


def record(now: int, state: ClusterState, unrecorded: Mapping[str, Task], limit: int) -> Plan:
    """Record the volumes of the oldest `limit` unrecorded tasks, then mark those tasks."""
    due = list(filter(is_unrecorded, unrecorded.values()))
    if not due:
        return EMPTY_PLAN
    tasks = nsmallest(limit, due, key=attrgetter("created_at", "id"))
    recorder = _Recorder(state, {task.service_id for task in tasks})
    for task in tasks:
        recorder.add(task)
    changes = [
        Put(volume, f"a task ran with volume {volume.name}")
        for volume in recorder.changed.values()
        if volume != state.volumes.get(volume.id)
    ]
    changes += [Put(replace(task, volumes_recorded=True), "its volumes were recorded") for task in tasks]
    return Plan(tuple(changes), now if len(due) > limit else None)


def has_unrecorded_binds(task: Task) -> bool:
    """Like `is_unrecorded`, for bind sources."""
    return (
        not task.binds_recorded and has_run(task) and bool(binds.recorded_paths(task)) and not task.is_canary
    )


def record_binds(now: int, state: ClusterState, unrecorded: Mapping[str, Task], limit: int) -> Plan:
    """Make the slots of up to `limit` unrecorded tasks the users of their bind sources, and mark the tasks.
    Only a slot's current run counts, which is its live task or else the newest.
    """
    due = list(filter(has_unrecorded_binds, unrecorded.values()))
    if not due:
        return EMPTY_PLAN
    tasks = nsmallest(limit, due, key=attrgetter("created_at", "id"))
    current: dict[tuple[str, int], Task] = {}
    for service_id in {task.service_id for task in tasks if task.service_id in state.services}:
        runs = sorted(filter(has_run, state.tasks_of(service_id)), key=_recency)
        current |= {(service_id, task.slot): task for task in runs}
    changed: dict[str, BindSource] = {}
    for task in tasks:
        if current.get((task.service_id, task.slot)) is task:
            changed |= _claim_binds(state, task, changed)
    changes = [Put(item, f"a task ran with {item.path}") for item in changed.values()]
    changes += [Put(replace(task, binds_recorded=True), "its binds were recorded") for task in tasks]
    return Plan(tuple(changes), now if len(due) > limit else None)


def _recency(task: Task) -> tuple[bool, int, str]:
    return task.desired <= TaskState.RUNNING, task.created_at, task.id


def _claim_binds(state: ClusterState, task: Task, changed: Mapping[str, BindSource]) -> dict[str, BindSource]:
    """Return the records that change when the task's slot uses the sources on its node, and no others."""
    user = user_of(task)
    result = {}
    for path in binds.recorded_paths(task):
        blank = binds.new_record(state, path, task.node_id)
        for stored in {item.id: item for item in (blank, *state.bind_sources_at(path))}.values():
            item = changed.get(stored.id, stored)
            if item.id != blank.id:
                users = _without(item.users, user)
            else:
                users = _with(_make_room(state, item.users, user), user)
            if users != item.users:
                result[item.id] = replace(item, users=users)
    return result


class _Recorder:
    """The volumes as they are after the tasks added so far. Adding a task again changes nothing."""

    def __init__(self, state: ClusterState, service_ids: set[str]) -> None:
        self.changed: dict[str, Volume] = {}
        self._state = state
        self._claimed: dict[VolumeUser, list[str]] = {}
        """The IDs of the volumes that this recorder has given to each user."""
        self._ran: dict[tuple[str, VolumeUser], list[Task]] = {}
        """The tasks that have run, by service ID and slot."""
        for service_id in service_ids:
            for task in filter(has_run, (state.task_map_of(service_id) or {}).values()):
                self._ran.setdefault((service_id, user_of(task)), []).append(task)

    def add(self, task: Task) -> None:
        """Make the task's slot a user of its volumes, and no longer of their copies on other nodes."""
        state = self._state
        user = user_of(task)
        for name, requested in task_volumes(state, task, task.node_id).items():
            if replicas.is_served_elsewhere(state, name, task.node_id):
                continue  # it ran on an earlier primary, whose users went with the data
            blank = new_volume(state, name, task.node_id)
            volume = self.changed.get(blank.id) or state.volumes.get(blank.id) or blank
            old_copy = volume is not blank and is_old_copy(volume, user)
            if volume is blank or volume.provisional:
                volume = replace(
                    volume, driver=requested.driver, options=dict(requested.options), provisional=False
                )
            elif definitions.is_due(state, task.node_id, volume, requested):
                volume = replace(volume, options=dict(requested.options))
                if not is_local(volume):
                    volume = replace(volume, users=(), left_by=(), single_writers=())
            is_unwritten = volume.unwritten or (
                blank.id not in state.volumes and blank.id not in self.changed
            )
            volume = replace(volume, unwritten=is_unwritten and not requested.writable)
            if volume.missing and task.desired is task.status.state is TaskState.RUNNING:
                volume = replace(volume, missing=False)  # its affinity let it start empty
            if requested.image_path:
                volume = replace(volume, kept_for=ImageVolume(task.service_name, requested.image_path))
            if is_local(volume) and not self._is_superseded(task, name):
                volume = self._claim(task, volume, old_copy=old_copy)
                volume = _note_single_writer(state, task, volume) if requested.writable else volume
            elif is_local(volume) and user not in volume.users:
                volume = replace(volume, left_by=_with(volume.left_by, user), dismissed=False)
            self.changed[volume.id] = volume

    def _is_superseded(self, task: Task, name: str) -> bool:
        """Return whether the slot runs, or has since run, with this volume on another node. A live task
        outranks a newer one that was cancelled, because that may still have started for a moment.
        """
        state = self._state
        user = user_of(task)
        if (
            user.slot and task.service_id not in state.services
        ):  # a late report, after the service was removed
            return any(
                user in item.users and item.node_id != task.node_id for item in state.volumes_named(name)
            )
        service = state.services.get(task.service_id)
        was_withdrawn = task.desired > TaskState.RUNNING and name in followed_volumes(state, service, task)
        if was_withdrawn and node_of(state, name) not in ("", task.node_id):
            return True
        runs = self._ran[task.service_id, user] if user.slot else []
        mounted = (item for item in runs if name in task_volumes(state, item, item.node_id))
        return max(mounted, key=_recency, default=task).node_id != task.node_id

    def _claim(self, task: Task, volume: Volume, *, old_copy: bool) -> Volume:
        user = user_of(task)
        claimed = self._claimed.setdefault(user, [])
        held = [*(item.id for item in self._state.volumes_of(user)), *claimed] if user.slot else ()
        for key in held:
            other = self.changed.get(key) or self._state.volumes[key]
            if (
                other.node_id != task.node_id
                and user in other.users
                and mounts_volume(self._state, task, other)
            ):
                leaving = self._leaving(other, volume, user)
                left = replace(
                    other,
                    users=tuple(item for item in other.users if item not in leaving),
                    left_by=tuple(sorted({*other.left_by, *leaving})),
                    dismissed=False,
                )
                self.changed[key] = as_old_copy(self._state, left)
                volume = replace(volume, users=tuple(sorted({*volume.users, *leaving} - {user})))
                if old_copy and other.name == volume.name:
                    volume = replace(volume, resumed=True)
        claimed.append(volume.id)
        users = _with(_make_room(self._state, volume.users, user), user)
        return replace(
            volume,
            users=users,
            left_by=_without(volume.left_by, user),
            moved_to="",
            unclaimed=False,
            found=False,
            used_until=0,
        )

    def _leaving(self, old: Volume, new: Volume, user: VolumeUser) -> set[VolumeUser]:
        """Return the slots that move from the copy `old` to `new` along with `user`.

        All slots do if a shared volume has moved since the backup that the cluster was restored from.
        """
        has_moved = old.restored_from and old.name == new.name and old.name in shared_by(self._state.services)
        return {item for item in old.users if item.slot} if has_moved else {user}


def _note_single_writer(state: ClusterState, task: Task, volume: Volume) -> Volume:
    service = state.services.get(task.service_id)
    user = user_of(task)
    writers = tuple(item for item in volume.single_writers if item in volume.users)
    if service is None:
        return volume
    if affinity_of(state, service) != AUTO or volume.name in service.shared_names:
        writers = _without(writers, user)
    elif has_one_replica(service):
        writers = _with(writers, user)
    return replace(volume, single_writers=writers)


def _make_room(state: ClusterState, users: tuple[VolumeUser, ...], new: VolumeUser) -> tuple[VolumeUser, ...]:
    """Return the users without one removed service, if they include too many removed services.

    The service that is forgotten is the one named most like the new user, because so many removed services
    come from one-off services with generated names.
    """
    if new in users or len(users) < MAX_REMOVED_SERVICES:
        return users
    removed = [name for name in {user.service for user in users} if state.service_named(name) is None]
    if len(removed) < MAX_REMOVED_SERVICES:
        return users
    [forgotten] = get_close_matches(new.service, removed, n=1, cutoff=0)
    return tuple(user for user in users if user.service != forgotten)


def _with(users: tuple[VolumeUser, ...], user: VolumeUser) -> tuple[VolumeUser, ...]:
    return users if user in users else tuple(sorted((*users, user)))


def _without(users: tuple[VolumeUser, ...], user: VolumeUser) -> tuple[VolumeUser, ...]:
    return tuple(item for item in users if item != user)


def drop_lost(_now: int, state: ClusterState) -> Plan:
    """Delete the records of removed nodes, except those that a slot or a restore would wait for."""
    volumes = (
        Delete("volume", volume.id, "its node was removed")
        for node_id in state.removed_nodes_with_volumes()
        for volume in state.volumes_on(node_id)
        if volume.restore is None and not any(_is_required_by(state, volume, user) for user in volume.users)
    )
    lost = sorted(key for key, item in state.bind_sources.rows.items() if item.node_id not in state.nodes)
    sources = (
        Delete("bind-source", key, "its node was removed")
        for key in lost
        if not any(state.service_named(user.service) for user in state.bind_sources[key].users)
    )
    return Plan((*volumes, *sources))


def _is_required_by(state: ClusterState, volume: Volume, user: VolumeUser) -> bool:
    """Return whether the slot `user` must not start without this volume's data.

    A removed service counts under `auto`, because its stack may be deployed again.
    """
    service = state.service_named(user.service)
    if replicas.active(state, volume.name):  # the other copy takes its users over
        return True
    if service is None or not user.slot:
        return bool(user.slot) and affinity_of(state, None) == AUTO
    task = new_task(state.at, state, service, user.slot, origin="volume")
    mounts = [item for item in data.classify(state, task) if item.source == volume.name]
    if any(item.is_scratch for item in mounts) or (volume.kept_for and not mounts):
        return False
    return is_pinned(state, service, task)
