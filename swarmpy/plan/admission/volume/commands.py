"""Admission of volume commands: holds, the commit of a move, and records of imports and removals."""

from msgspec.structs import replace

from swarmpy.model.commands import (
    ForgetVolume,
    HoldVolume,
    RecordVolume,
    ReleaseVolume,
    ReportBindSources,
    ReportSurvey,
    Result,
)
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.objects import Volume, VolumeHold, VolumeUser
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.cluster import require_node
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.holds import end_hold
from swarmpy.plan.volume_lifecycle.moves import check_move, volumes_moving_with
from swarmpy.plan.volumes import binds, replicas, survey
from swarmpy.plan.volumes.affinity import has_one_replica, shared_by
from swarmpy.plan.volumes.lineage import as_old_copy, as_successor
from swarmpy.plan.volumes.mounts import (
    in_use_advice,
    is_local,
    is_quiesced,
    new_volume,
    node_name,
    tasks_using,
    user_of,
)
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_TTL = 3600 * SECOND
"""The longest lease, which bounds the outage after its holder dies."""


def _admit_hold(now: int, state: ClusterState, command: HoldVolume) -> Admitted:
    return _hold(now, state, command), Result(id=command.node_id)


def _admit_release(now: int, state: ClusterState, command: ReleaseVolume) -> Admitted:
    changes = _commit_move(now, state, command) if command.moved_to else _release(state, command)
    return changes, Result(id=command.node_id)


def _admit_record(_now: int, state: ClusterState, command: RecordVolume) -> Admitted:
    replicas.check_import(state, command.name, command.node_id)
    replaced = replicas.replace_data(state, command.name, command.node_id)
    return [*_record(state, command), *replaced], Result(id=command.node_id)


def _admit_forget(now: int, state: ClusterState, command: ForgetVolume) -> Admitted:
    return _forget(now, state, command), Result(id=command.node_id)


def _admit_survey(_now: int, state: ClusterState, command: ReportSurvey) -> Admitted:
    return survey.admit(state, command), Result()


def _admit_bind_survey(_now: int, state: ClusterState, command: ReportBindSources) -> Admitted:
    return binds.admit(state, command), Result()


def _hold(now: int, state: ClusterState, command: HoldVolume) -> list[Change]:
    require_node(state, command.node_id)
    if not (command.name and command.holder and 0 < command.ttl <= MAX_TTL):
        raise InvalidArgument("a volume hold needs a volume name, a holder and a duration of at most 1 hour")
    if command.renew:
        require_hold(now, state, command.name, command.node_id, command.holder)
    volume = state.volume_on(command.name, command.node_id) or replace(
        new_volume(state, command.name, command.node_id), provisional=True
    )
    _check_not_held(now, volume, command.holder)
    hold = VolumeHold(command.holder, now + command.ttl, command.reason)
    return [Put(replace(volume, hold=hold), f"volume {volume.name} is held")]


def _check_not_held(now: int, volume: Volume, holder: str) -> None:
    if volume.hold is not None and volume.hold.holder != holder and volume.hold.until > now:
        raise FailedPrecondition(
            f"volume {volume.name} on node {volume.node_name} is held for "
            f"{volume.hold.reason or 'another operation'}: try again when that has finished"
        )


def require_hold(now: int, state: ClusterState, name: str, node_id: str, holder: str) -> Volume:
    """Return the volume. Raises FailedPrecondition unless `holder` has its lease."""
    volume = state.volume_on(name, node_id)
    if volume is None or volume.hold is None or volume.hold.holder != holder or volume.hold.until <= now:
        raise FailedPrecondition(
            f"the hold on volume {name} on node {node_name(state, node_id)} expired, so tasks may have "
            "written to it since: run the command again"
        )
    return volume


def _release(state: ClusterState, command: ReleaseVolume) -> list[Change]:
    volumes = (state.volume_on(name, command.node_id) for name in command.names)
    return [
        end_hold(volume, "was released")
        for volume in volumes
        if volume is not None and volume.hold is not None and volume.hold.holder == command.holder
    ]


def _commit_move(now: int, state: ClusterState, command: ReleaseVolume) -> list[Change]:
    source = command.node_id
    target = command.moved_to
    changes: list[Change] = []
    for name in command.names:
        old = require_hold(now, state, name, source, command.holder)
        if not is_quiesced(state, name, source):
            raise FailedPrecondition(f"volume {name} cannot move yet: a task that uses it has not stopped")
        if missing := sorted(set(volumes_moving_with(state, name, source)) - set(command.names)):
            raise FailedPrecondition(
                f"volume {name} cannot move without {', '.join(missing)}, which the same tasks use: run the "
                "command again"
            )
        if command.move and (old.move is None or old.move.id != command.move):
            raise FailedPrecondition(f"the move of volume {name} was cancelled")
        check_move(state, name, source, target)
        new = state.volume_on(name, target) or new_volume(state, name, target)
        _check_not_held(now, new, command.holder)
        new = replace(
            new,
            options=old.options,
            users=old.users,
            left_by=(),
            moved_to="",
            unclaimed=not old.users,
            hold=None,
            provisional=False,
            resumed=False,
            found=False,
            move=None,
            unwritten=old.unwritten,
            single_writers=old.single_writers,
            kept_for=old.kept_for,
            last_restore=old.last_restore,
            last_images=old.last_images,
            missing=False,
        )
        stale = replace(
            old,
            users=(),
            left_by=(),
            moved_to=target,
            unclaimed=False,
            hold=None,
            provisional=False,
            found=False,
            move=None,
        )
        cause = f"volume {name} moved to node {new.node_name}"
        changes += [Put(as_successor(state, new, old), cause), Put(as_old_copy(state, stale), cause)]
    return changes


def _record(state: ClusterState, command: RecordVolume) -> list[Change]:
    """Record an imported copy of a volume.

    An import restores a backup, so it takes over idle slots from the other copies. Those may have newer data,
    so they count as left behind.
    """
    require_node(state, command.node_id)
    volume = state.volume_on(command.name, command.node_id) or new_volume(
        state, command.name, command.node_id
    )
    users = {user for user in volume.users if not _was_scaled_away(state, user)}
    cause = f"volume {volume.name} was imported on node {volume.node_name}"
    changes: list[Change] = []
    copies = state.volumes_named(command.name) if is_local(volume) else []
    for other in sorted(copies, key=lambda item: min((user.slot for user in item.users), default=0)):
        if other.id == volume.id:
            continue
        taken = _taken_over(state, other, {user.service for user in users})
        users |= taken
        leaving = taken | {user for user in _idle_users(state, other) if _was_scaled_away(state, user)}
        rest = tuple(user for user in other.users if user not in leaving)
        left_by = tuple(sorted({*other.left_by, *leaving}))
        former = replace(
            other,
            users=rest,
            left_by=left_by,
            dismissed=bool(left_by),
            unclaimed=False,
            found=False,
            restored_from=0,
        )
        if former != other:
            changes.append(Put(as_old_copy(state, former) if leaving else former, cause))
    claimed = tuple(sorted({*volume.users, *users}))
    imported = replace(
        volume,
        users=claimed,
        left_by=(),
        moved_to="",
        unclaimed=not claimed,
        provisional=False,
        resumed=False,
        found=False,
        unwritten=False,
        restored_from=0,
        used_until=0,
        missing=False,
    )
    return [Put(imported, cause), *changes]


def _taken_over(state: ClusterState, copy: Volume, served: set[str]) -> set[VolumeUser]:
    """Return the slots that move from `copy` to an imported copy of the volume.

    One idle slot moves for each service that the imported copy has not `served` yet. The slots of a shared
    volume move together or not at all, and so do the slots of a removed service.
    """
    idle = _idle_users(state, copy)
    if copy.name in shared_by(state.services):
        return set(idle) if len(idle) == sum(bool(user.slot) for user in copy.users) else set()
    first = {user.service: user for user in reversed(idle) if user.service not in served}
    removed = {name for name in first if state.service_named(name) is None}
    return {*first.values(), *(user for user in idle if user.service in removed)}


def _was_scaled_away(state: ClusterState, user: VolumeUser) -> bool:
    service = state.service_named(user.service)
    return user.slot > 1 and service is not None and has_one_replica(service)


def _idle_users(state: ClusterState, volume: Volume) -> list[VolumeUser]:
    """Return the volume's replicated users that have no task on it, or whose node is lost."""
    reachable = is_reachable(state.nodes.get(volume.node_id))
    busy = {user_of(task) for task in tasks_using(state, volume.name, volume.node_id) if reachable}
    return [user for user in volume.users if user.slot and user not in busy]


def _forget(now: int, state: ClusterState, command: ForgetVolume) -> list[Change]:
    volume = state.volume_on(command.name, command.node_id)
    tasks = tasks_using(state, command.name, command.node_id)
    if tasks and is_reachable(state.nodes.get(command.node_id)):
        raise FailedPrecondition(
            f"volume {command.name} on node {node_name(state, command.node_id)} is in use by task "
            f"{tasks[0].name}: {in_use_advice(state, tasks[0])}"
        )
    if volume is None:
        return []
    _check_not_held(now, volume, command.holder)
    # Copies that had moved to this node now point to the copy that superseded this one. If none did, they are
    # the last copies of that data.
    left_by = volume.left_by if volume.moved_to else (*volume.users, *volume.left_by)
    earlier = [
        replace(item, moved_to=volume.moved_to or item.moved_to, left_by=tuple(sorted(left_by)))
        for item in state.volumes_named(volume.name)
        if item.moved_to == volume.node_id
    ]
    return [Delete("volume", volume.id, "volume rm"), *(Put(item, "volume rm") for item in earlier)]


COMMANDS = (
    Declaration(HoldVolume, _admit_hold, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(ReleaseVolume, _admit_release, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(RecordVolume, _admit_record, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(ForgetVolume, _admit_forget, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(ReportSurvey, _admit_survey, audit=ROUTINE),
    Declaration(ReportBindSources, _admit_bind_survey, audit=ROUTINE),
)
