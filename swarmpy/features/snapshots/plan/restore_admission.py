"""Admission of the commands that request, cancel, report on and complete restores of volumes."""

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import restore_planner
from swarmpy.model.commands import (
    AdvanceRestores,
    CancelRestore,
    EmptyVolumes,
    ReportRestore,
    RestoreVolumes,
    Result,
)
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, NotFound
from swarmpy.model.objects import Volume, VolumeRestore
from swarmpy.model.objects.volumes import PastRestore
from swarmpy.model.snapshots import is_path
from swarmpy.plan.admission.cluster import require_node
from swarmpy.plan.admission.volume.commands import require_hold
from swarmpy.plan.admission.volume.moves import MAX_TEXT
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.sources import in_place
from swarmpy.plan.volumes import binds, folders, replicas
from swarmpy.plan.volumes.lineage import as_old_copy, as_successor
from swarmpy.plan.volumes.mounts import is_local, is_moving, mounts_volume, new_volume, user_of
from swarmpy.plan.volumes.restores import is_restoring, restore_of
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def _admit_request(now: int, state: ClusterState, command: RestoreVolumes) -> Admitted:
    return request(now, state, command), Result()


def _admit_empty(now: int, state: ClusterState, command: EmptyVolumes) -> Admitted:
    """Queue a restore without files for each volume.

    The restores are marked as written, so the tasks wait until the last of them has ended.
    """
    changes: list[Change] = []
    blank = VolumeRestore(id=command.id, snapshot="", taken_at=now, overwrite=True, written=True, since=now)
    for node_id, names in command.names.items():
        for name in names:
            volume = require_hold(now, state, name, node_id, command.holder)
            _check_idle(state, volume)
            restore = replace(blank, name=name, target=node_id)
            changes.append(Put(replace(volume, hold=None, restore=restore), "it is renewed"))
    return changes, Result()


def _admit_cancel(_now: int, state: ClusterState, command: CancelRestore) -> Admitted:
    return _cancel(state, command), Result()


def _admit_advance(now: int, state: ClusterState, _command: AdvanceRestores) -> Admitted:
    return list(restore_planner.plan(now, state).changes), Result()


def _admit_report(now: int, state: ClusterState, command: ReportRestore) -> Admitted:
    if not command.holder:
        return [_report(now, state, command)], Result()
    require_hold(now, state, command.restore.name, command.restore.target, command.holder)
    return complete(now, state, command), Result()


def request(now: int, state: ClusterState, command: RestoreVolumes) -> list[Change]:
    """Check and queue a user's restore of volumes.

    A request replaces the restore that a cluster's restore began, since the user has made a choice.
    """
    group = []
    for name, restore in command.restores.items():
        blank = replace(new_volume(state, name, command.node_id), provisional=True)
        volume = state.volume_on(name, command.node_id) or blank
        _check_idle(state, volume)
        if is_reachable(state.nodes.get(command.node_id)):
            replicas.check_import(state, name, command.node_id)
        group.append(replace(volume, restore=replace(restore, requested=True, phase="queued")))
    target = in_place(state, command).target
    targets = restore_planner.Targets(state)
    if target and not is_reachable(state.nodes.get(command.node_id)):
        if target == command.node_id:
            raise FailedPrecondition(
                f"node {group[0].node_name} has just gone down, and may still run its tasks. Nothing was "
                "changed. Try again when it is back. If it is lost, repeat the command now: that restores "
                "all volumes of those tasks on another node"
            )
        node = require_node(state, target)
        overwrite = restore_of(group[0]).overwrite
        obstacle = targets.obstacle(group, node, overwrite=overwrite) if is_reachable(node) else "it is down"
        if obstacle:
            raise FailedPrecondition(
                f"volume {group[0].name} cannot be restored on node {node.hostname}: {obstacle}; choose "
                "another node, or see --overwrite and --as"
            )
    target = target or targets.choose(group)
    return [Put(restore_planner.with_target(now, state, item, target), "snapshot restore") for item in group]


def _check_idle(state: ClusterState, volume: Volume) -> None:
    where = f"volume {volume.name} of node {volume.node_name}"
    if not is_local(volume) or folders.is_out_of_reach(volume):
        raise FailedPrecondition(f"{where} is not in the Engine's directory: restore it with --as NAME")
    if is_moving(volume):
        raise FailedPrecondition(f"{where} is being moved: try again when that has finished")
    if is_restoring(volume) and (restore_of(volume).requested or restore_of(volume).phase == "committing"):
        raise FailedPrecondition(
            f"{where} is being restored: wait for that, or run "
            f"'swarmpy snapshot restore --cancel {volume.name}'"
        )


def _cancel(state: ClusterState, command: CancelRestore) -> list[Change]:
    named = filter(is_restoring, state.volumes_named(command.name))
    chosen = [item for item in named if command.node in ("", item.node_id, item.node_name)]
    if not chosen:
        raise NotFound(f"volume {command.name} is not being restored")
    # All restores of one request share an ID, and are cancelled together.
    ids = {restore_of(item).id for item in chosen}
    chosen = [item for item in state.restoring_volumes() if restore_of(item).id in ids]
    if any(restore_of(item).phase == "committing" for item in chosen):
        raise FailedPrecondition(f"the restore of volume {command.name} is too far advanced to be cancelled")
    return [restore_planner.end(item, "its restore was cancelled") for item in chosen]


def _reported(state: ClusterState, command: ReportRestore) -> Volume:
    volume = state.volumes.get(command.volume)
    report = command.restore
    stored = volume.restore if volume is not None else None
    if volume is None or stored is None or (stored.id, stored.target) != (report.id, report.target):
        raise FailedPrecondition("the restore was cancelled")
    return volume


def _report(now: int, state: ClusterState, command: ReportRestore) -> Change:
    volume = _reported(state, command)
    report = command.restore
    in_place = report.target == volume.node_id
    is_first = not restore_of(volume).written
    if (
        in_place
        and not report.requested
        and (report.phase, report.error_code) == ("failed", AlreadyExists.__name__)
    ):
        return restore_planner.end(volume, "its node still has the data")
    if (
        report.phase == "committing"
        and is_first
        and not in_place
        and is_reachable(state.nodes.get(volume.node_id))
    ):
        raise FailedPrecondition(
            f"node {volume.node_name} has returned with volume {volume.name}, so nothing was restored"
        )
    since = restore_of(volume).since if restore_of(volume).phase == report.phase else now
    reported = replace(report, since=since, error=report.error[:MAX_TEXT])
    if report.phase == "failed" and report.written:
        outlook = "the volume there is either unchanged or wholly restored"
        is_interrupted = in_place and report.overwrite and report.error_code != FailedPrecondition.__name__
        # These are overwritten file by file, so a failure can leave a mixture.
        is_torn = is_path(volume.name) or folders.path_of(volume) or report.copy
        if is_interrupted or is_torn or not restore_of(volume).requested:
            outlook = "its data is being replaced, so its tasks wait until the cluster has finished that"
            reported = replace(reported, requested=False)
        reported = replace(reported, error=f"{reported.error}; {outlook}")
    return Put(replace(volume, restore=reported), f"its restore is {report.phase}")


def complete(now: int, state: ClusterState, command: ReportRestore) -> list[Change]:
    """Assign the volume's users to the restored copy, and end its hold. Raises ClusterError.

    Their former volume is recorded as an old copy. If its node returns, that node then neither gets their
    tasks nor loses the data.
    """
    old = _reported(state, command)
    restore = command.restore
    new = state.volume_on(restore.name, restore.target) or new_volume(state, restore.name, restore.target)
    new = replace(new, last_restore=PastRestore(at=now, taken_at=restore.taken_at))
    if is_path(new.name):
        return _complete_bind(state, old, new, restore.id)
    users = tuple(sorted({*old.users, *new.users}))
    new = replace(
        new,
        users=users,
        left_by=(),
        moved_to="",
        unclaimed=not users,
        hold=None,
        provisional=False,
        resumed=False,
        found=False,
        unwritten=old.unwritten,
        single_writers=old.single_writers,
        restored_from=0,
        options=folders.options_on(state, old, new.node_id),
        restore=None,
        restored_by=restore.id,
        missing=False,
        kept_for=old.kept_for,
        last_images=old.last_images,
    )
    cause = f"volume {new.name} was restored on node {new.node_name}"
    changes: list[Change] = [Put(as_successor(state, new, old), cause)]
    changes += replicas.replace_data(state, new.name, new.node_id)
    if old.id != new.id:
        left = replace(
            old,
            users=(),
            left_by=tuple(sorted({*old.left_by, *old.users})),
            unclaimed=False,
            found=False,
            restored_from=0,
            restore=None,
            dismissed=True,
        )
        if old.users:
            left = as_old_copy(state, left)
            # The old copy was in use when the snapshot was taken, even if a restored cluster last saw its
            # node earlier.
            left = replace(left, used_until=max(left.used_until, restore_of(old).taken_at))
        changes.append(Delete("volume", old.id, cause) if old.provisional else Put(left, cause))
    waiting = (task for task in state.unassigned_tasks() if user_of(task) in users or not users)
    # These tasks have waited for this data, so they go to its node whatever their affinity.
    following = (replace(task, after_hold=True) for task in waiting if mounts_volume(state, task, new))
    return [*changes, *(Put(task, cause) for task in following)]


def _complete_bind(state: ClusterState, old: Volume, new: Volume, restore_id: str) -> list[Change]:
    """Assign the users to the restored bind source, and delete the volume records that stood in for it."""
    cause = f"{new.name} was restored on node {new.node_name}"
    users = tuple(sorted({*old.users, *new.users}))
    restored = replace(binds.new_record(state, new.name, new.node_id), users=users, restored_by=restore_id)
    sources = (one for one in state.bind_sources_at(old.name) if one.node_id == old.node_id)
    images = next((one.last_images for one in sources), {})
    restored = replace(restored, last_restore=new.last_restore, last_images=images)
    left = (one for one in state.bind_sources_at(old.name) if one.node_id == old.node_id != new.node_id)
    changes: list[Change] = [Put(one, cause) for one in (restored, *(replace(one, users=()) for one in left))]
    return [*changes, *(Delete("volume", key, cause) for key in sorted({old.id, new.id}))]


COMMANDS = (
    Declaration(RestoreVolumes, _admit_request, Permission.OWN_DATA, audit=ROUTINE),
    Declaration(EmptyVolumes, _admit_empty, Permission.OWN_DATA, gated="renewals of volumes", audit=ROUTINE),
    Declaration(CancelRestore, _admit_cancel, Permission.OWN_DATA, audit=ROUTINE),
    Declaration(AdvanceRestores, _admit_advance, audit=ROUTINE),
    Declaration(ReportRestore, _admit_report, audit=ROUTINE),
)
