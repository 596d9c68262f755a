"""Admission of the leader's commands on checkpoints, and what checkpoints add to all other commands."""

from msgspec.structs import replace

from swarmpy.features.checkpoints.plan import exposure, lifecycle, scope, steps, storing
from swarmpy.model.commands import AdvanceCheckpoint, AnyCommand, RecordSnapshot, Result, UpdateService
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Checkpoint, Service
from swarmpy.plan.admission.service import UNFINISHED_UPDATE_STATES
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.checkpoints import image_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_REASON_LENGTH = 300


def _advance(now: int, state: ClusterState, command: AdvanceCheckpoint) -> Admitted:
    """Apply a node's answer to a step, or else the phase change that is due.

    An answer is ignored if its step is no longer the one that is due.
    """
    result = Result(id=command.id)
    checkpoint = state.checkpoints.get(command.id)
    if checkpoint is None:
        return [], result
    if command.step is None or command.step != steps.due(state, checkpoint):
        return lifecycle.advance(now, state, checkpoint), result
    if command.error:
        return steps.failed(now, checkpoint, command.error[:MAX_REASON_LENGTH]), result
    return steps.finished(now, state, checkpoint, command.step, command.refusal[:MAX_REASON_LENGTH]), result


def amend(now: int, state: ClusterState, command: AnyCommand, admitted: Admitted) -> Admitted:
    """Add the changes to checkpoints that an admitted command causes.

    A service update may begin a checkpoint. A recorded snapshot may have stored a checkpoint's copies. Any
    other command may expose the new version's data, which is then recorded.
    """
    changes, result = admitted
    if isinstance(command, AdvanceCheckpoint):
        return admitted
    if isinstance(command, RecordSnapshot):
        return [*changes, *storing.record(state, command.snapshot)], result
    if not isinstance(command, UpdateService):
        return [*exposure.record(state, changes), *changes], result
    old = state.services[command.service]
    new = next(one.item for one in changes if isinstance(one, Put) and isinstance(one.item, Service))
    if command.checkpoint:
        raise FailedPrecondition("the cluster is being upgraded: run this command on an upgraded manager")
    added, warnings = _before_update(now, state, old, new)
    return [*added, *changes], replace(result, warnings=(*result.warnings, *warnings))


def _before_update(
    now: int, state: ClusterState, old: Service, new: Service
) -> tuple[list[Change], list[str]]:
    """Return the changes that begin a checkpoint if the update needs one, and warnings."""
    if old.halted_by:  # the service is being returned to a snapshot
        return [], []
    wanted = scope.begin(now, state, new, old.spec)
    last = checkpoints.of_service(state, old.name)
    if wanted is None or (last is not None and (last.is_pending or last.phase == "restoring")):
        return [], []
    image = image_of(new.requested.spec)
    if last is not None and last.has_copy:
        if image == last.image:
            return [], _rollback_warnings(state, last)
        if not (last.served_at or lifecycle.serves(now, state, old)) or _is_unproven(old):
            kept = f"{checkpoints.subject(last)} from {checkpoints.time_of(last)}"
            return [], [f"no new copy replaces that of {kept}, because the last update has not succeeded"]
    if _is_unproven(old):
        if image == image_of(old.previous_spec):
            return [], []
        skipped = replace(wanted, phase="skipped", reason="the last update has not succeeded")
        return [], [checkpoints.describe(state, skipped)]
    changes: list[Change] = [Put(wanted, f"service {old.name} gets a new image")]
    # A restored checkpoint stays, so that its notification is still sent.
    if last is not None and last.phase != "restored":
        changes.append(lifecycle.enter(now, last, "discarding"))
    return changes, []


def _rollback_warnings(state: ClusterState, checkpoint: Checkpoint) -> list[str]:
    if checkpoint.phase == "trial":
        return []
    return [
        f"the newer image may have migrated the data in {checkpoints.subject(checkpoint)}: if this one "
        f"cannot read it, {checkpoints.restore_advice(state, checkpoint)}"
    ]


def _is_unproven(service: Service) -> bool:
    """Return whether the service's image comes from an update that has not succeeded."""
    is_unfinished = service.update is not None and service.update.state in UNFINISHED_UPDATE_STATES
    return is_unfinished and image_of(service.spec) != image_of(service.previous_spec)


COMMANDS = (Declaration(AdvanceCheckpoint, _advance, audit=ROUTINE),)
