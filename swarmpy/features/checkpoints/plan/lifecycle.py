"""The changes of a checkpoint's phase that follow from the cluster state, without asking its node."""

from datetime import UTC, datetime

from msgspec.structs import replace

from swarmpy.features.checkpoints.plan import scope, storing
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Checkpoint, CheckpointPhase, Service, Task, Volume, VolumeHold
from swarmpy.model.specs import SECOND
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.orchestrator.failures import MAX_STABLE, open_failures
from swarmpy.plan.orchestrator.slots import is_dirty, service_slots
from swarmpy.plan.orchestrator.update_failures import fail_update
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.volume_lifecycle.holds import end_hold
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.checkpoints import image_of
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

LIFETIME = DAY
"""How long a copy is kept once a version serves."""
HOLD_TIME = 36_500 * DAY
"""The duration of a restore's volume hold, which in effect never expires.

Elapsed time does not tell whether the node has replaced the data.
"""


def enter(now: int, checkpoint: Checkpoint, phase: CheckpointPhase, reason: str = "") -> Put:
    """Return the change to another phase."""
    changed = replace(checkpoint, phase=phase, since=now, reason=reason)
    if checkpoint.phase == "restored":  # a snapshot has the replaced data
        changed = replace(changed, suffix="")
    return Put(changed, f"the checkpoint of service {checkpoint.service} is {phase}")


def advance(now: int, state: ClusterState, checkpoint: Checkpoint) -> list[Change]:
    """Return the changes that are due for a checkpoint."""
    if changes := storing.queue(now, state, checkpoint):
        return changes
    service = state.service_named(checkpoint.service)
    match checkpoint.phase:
        case "copying" | "ready":
            return _advance_pending(now, state, checkpoint, service)
        case "trial":
            return _advance_trial(now, state, checkpoint, service)
        case "restoring":
            return _advance_restore(now, state, checkpoint, service)
        case "kept":
            return _advance_kept(now, state, checkpoint, service)
        case "restored" | "skipped" if now >= checkpoint.since + LIFETIME:
            return [enter(now, checkpoint, "discarding")]
        case "discarding" if checkpoint.node_id not in state.nodes:
            return [Delete("checkpoint", checkpoint.id, "no node has its copies")]
    return []


def waiting_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the scheduled tasks that wait for the service's checkpoint, including pull-only tasks."""
    tasks = state.tasks_of(service.id)
    return [task for task in tasks if task.node_id and checkpoints.delays_start(state, task)]


def users(state: ClusterState, checkpoint: Checkpoint) -> list[Task]:
    """Return the tasks that mount one of the volumes and have not terminated."""
    return [task for name in checkpoint.volumes for task in tasks_using(state, name, checkpoint.node_id)]


def _records(state: ClusterState, checkpoint: Checkpoint) -> list[Volume]:
    found = (state.volume_on(name, checkpoint.node_id) for name in checkpoint.volumes)
    return [volume for volume in found if volume is not None]


def skip(now: int, checkpoint: Checkpoint, reason: str) -> list[Change]:
    """Let the update go on without a copy.

    A second checkpoint, in the phase `discarding`, makes the node delete what it has copied so far.
    """
    leftover = replace(checkpoint, id=derive_id(checkpoint.id, "leftover"))
    return [enter(now, leftover, "discarding"), enter(now, checkpoint, "skipped", reason)]


def _advance_pending(
    now: int, state: ClusterState, checkpoint: Checkpoint, service: Service | None
) -> list[Change]:
    needed = scope.begin(now, state, service, checkpoint.spec) if service else None
    if service is None or needed is None:
        return [enter(now, checkpoint, "discarding")]
    if (needed.node_id, needed.volumes) != (checkpoint.node_id, checkpoint.volumes):
        return [enter(now, checkpoint, "discarding"), Put(needed, "the service's volumes have changed")]
    waiting = waiting_tasks(state, service)
    if any(task.node_id != checkpoint.node_id and not task.only_pulls for task in waiting):
        return skip(now, checkpoint, "its task starts on another node")
    if any(task.desired is TaskState.RUNNING for task in waiting):
        for other in users(state, checkpoint):
            if other not in waiting and other.desired <= TaskState.RUNNING:
                return skip(now, checkpoint, f"task {other.name} uses the data too")
    return []


def _advance_trial(
    now: int, state: ClusterState, checkpoint: Checkpoint, service: Service | None
) -> list[Change]:
    if service is None:
        return conclude(now, state, checkpoint, "kept", "the service was removed")
    if reason := checkpoint.reason or _restore_obstacle(state, checkpoint, service):
        return conclude(now, state, checkpoint, "kept", reason)
    if scope.is_turned_off(service):
        return conclude(now, state, checkpoint, "discarding")
    if checkpoint.failure or image_of(service.spec) == checkpoint.image or waiting_tasks(state, service):
        return _begin_restore(now, state, checkpoint)
    if _needs_room(state, checkpoint):
        return conclude(now, state, checkpoint, "discarding")
    return []


def _restore_obstacle(state: ClusterState, checkpoint: Checkpoint, service: Service) -> str:
    """Return why the copies cannot take the place of the service's data now, or ""."""
    own = {(volume.name, volume.node_id): volume for volume in scope.own_volumes(state, service)}
    for key in checkpoint.keys:
        if (volume := own.get(key)) is None:
            return f"volume {key[0]} has moved, or is no longer this service's alone"
        if volume.hold is not None:
            return f"volume {key[0]} is held for {volume.hold.reason or 'another operation'}"
    return ""


def _begin_restore(now: int, state: ClusterState, checkpoint: Checkpoint) -> list[Change]:
    """Hold the volumes, which stops their tasks."""
    hold = VolumeHold(checkpoint.id, now + HOLD_TIME, "the return to its checkpoint")
    suffix = str(now)
    if not gate_is_open(state):
        suffix = f"-failed-{datetime.fromtimestamp(now // SECOND, UTC):%Y%m%d-%H%M%S}"
    held = [Put(replace(volume, hold=hold), "it is put back") for volume in _records(state, checkpoint)]
    return [*held, enter(now, replace(checkpoint, suffix=suffix), "restoring")]


def held_volumes(state: ClusterState, checkpoint: Checkpoint) -> list[Volume]:
    """Return the volumes that the checkpoint's restore holds."""
    return [one for one in _records(state, checkpoint) if one.hold and one.hold.holder == checkpoint.id]


def _advance_restore(
    now: int, state: ClusterState, checkpoint: Checkpoint, service: Service | None
) -> list[Change]:
    has_failed_over = len(held_volumes(state, checkpoint)) < len(checkpoint.volumes)
    if has_failed_over or checkpoint.node_id not in state.nodes:
        return conclude(now, state, checkpoint, "kept", "its node was lost during the restore")
    if checkpoint.reason and service is not None and scope.is_turned_off(service):
        return conclude(now, state, checkpoint, "discarding")
    return []


def conclude(
    now: int, state: ClusterState, checkpoint: Checkpoint, phase: CheckpointPhase, reason: str = ""
) -> list[Change]:
    """End a trial or a restore: release the volumes, and take the update's postponed failure action."""
    changes = [end_hold(volume, "was released") for volume in held_volumes(state, checkpoint)]
    changes.append(enter(now, replace(checkpoint, failure="", failed_version=0), phase, reason))
    is_restored = phase == "restored"
    if is_restored:
        changes += storing.after_restore(now, state, checkpoint)
    service = state.service_named(checkpoint.service)
    if service is None:
        return changes
    if checkpoint.failure and checkpoint.failed_version == service.spec_version:
        draft = state.with_changes(changes, at=now)
        changes += fail_update(now, draft, service, checkpoint.failure, restored=is_restored).changes
    if is_restored:
        draft = state.with_changes(changes, at=now)
        if following := scope.begin(now, draft, draft.services[service.id], checkpoint.spec):
            changes.append(Put(following, "another image is about to run on the restored data"))
    return changes


def _advance_kept(
    now: int, state: ClusterState, checkpoint: Checkpoint, service: Service | None
) -> list[Change]:
    if checkpoint.served_at and service is not None:
        has_newer_image = image_of(service.spec) != checkpoint.image
        if has_newer_image and crashes_early(now, state, service):
            return [Put(replace(checkpoint, served_at=0), f"service {service.name} no longer serves")]
    is_unwanted = service is not None and scope.is_turned_off(service)
    is_gone = checkpoint.node_id not in state.nodes or not any(map(state.volumes_named, checkpoint.volumes))
    has_expired = 0 < checkpoint.served_at <= now - LIFETIME and not (service and is_unsettled(service))
    if (
        is_unwanted
        or is_gone
        or has_expired
        or _needs_room(state, checkpoint)
        or storing.is_lost(state, checkpoint)
    ):
        return [enter(now, checkpoint, "discarding")]
    if not checkpoint.served_at and service is not None and serves(now, state, service):
        return [Put(replace(checkpoint, served_at=now), f"service {service.name} serves")]
    return []


def _needs_room(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether the copy must be discarded to free disk space.

    Once a version serves, any disk pressure is enough. Until then the copy may be needed to undo a failed
    release, so it is discarded only when the disk is full.
    """
    node = state.nodes.get(checkpoint.node_id)
    pressure = node.description.disk if node else None
    return pressure is not None and (pressure.is_full or bool(checkpoint.served_at))


def is_unsettled(service: Service) -> bool:
    """Return whether an update or a rollback is in progress or paused."""
    return service.update is not None and not service.update.completed_at


def crashes_early(now: int, state: ClusterState, service: Service) -> bool:
    """Return whether the present version has crashed within minutes of a start, and has not recovered.

    Such a release has failed, even if it outlasted the few seconds for which its update was monitored.
    """
    failed = open_failures(now, state, service, service_slots(state, service))
    return any(task.ran_for < MAX_STABLE for task in failed)


def serves(now: int, state: ClusterState, service: Service) -> bool:
    """Return whether the service's present version has been getting traffic for its monitor period."""
    if is_unsettled(service) or crashes_early(now, state, service):
        return False
    return any(
        task.desired is task.status.state is TaskState.RUNNING
        and now - task.state_since >= service.view.update.monitor
        and not is_dirty(service, task, state.nodes.get(task.node_id))
        for task in state.tasks_of(service.id)
    )
