"""Admission of the leader's commands on checkpoints, and what checkpoints add to all other commands."""

from msgspec.structs import replace

from swarmpy.features.checkpoints.plan import exposure, lifecycle, scope, steps, storing
from swarmpy.model.commands import AdvanceCheckpoint, AnyCommand, RecordSnapshot, Result, UpdateService
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Checkpoint, Service
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.admission.held_services import without_hold
from swarmpy.plan.admission.service import UNFINISHED_UPDATE_STATES
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.checkpoints import image_of
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_REASON_LENGTH = 300


def _advance(now: int, state: ClusterState, command: AdvanceCheckpoint) -> Admitted:
    """Apply what is due. The answer to a step that is no longer the due one is dropped."""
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
    """Begin a checkpoint or a restore with an update, and record what any other command exposes."""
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
        draft = state.with_changes(changes, at=now)
        new = without_hold(now, draft, draft.services[new.id])
        restore = _restore(now, state, new, command.checkpoint)
        return [*restore, *changes[:-1], Put(new, "service restore")], result
    added, warnings = _before_update(now, state, old, new)
    return [*added, *changes], replace(result, warnings=(*result.warnings, *warnings))


def _before_update(
    now: int, state: ClusterState, old: Service, new: Service
) -> tuple[list[Change], list[str]]:
    """Return the changes that begin a checkpoint if the update needs one, and warnings."""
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
    if last is not None and last.phase != "restored":  # that one stays, to be notified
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


def restore_command(state: ClusterState, service: Service, request_id: str = "") -> UpdateService:
    """Return the update that takes a service back to its checkpoint. Raises FailedPrecondition.

    If a rollback has brought the image back already, the other settings stay as they are. The update is
    forced, because that image may have used up its restarts on the migrated data.
    """
    checkpoint = _restorable(state, service)
    raw = parse_spec(service.spec if image_of(service.spec) == checkpoint.image else checkpoint.spec)
    raw["TaskTemplate"]["ForceUpdate"] = service.view.task_template.force_update + 1
    return UpdateService(
        request_id=request_id,
        service=service.id,
        version=service.version,
        spec=compact_json(raw),
        skip_canary=True,
        checkpoint=checkpoint.id,
    )


def _restorable(state: ClusterState, service: Service) -> Checkpoint:
    """Return the checkpoint that the service can return to. Raises FailedPrecondition."""
    checkpoint = checkpoints.of_service(state, service.name)
    if checkpoint is None:
        raise FailedPrecondition(
            f"service {service.name} has no checkpoint: one is kept for a day after a routed service with a "
            "volume of its own gets a new image. For older data, see 'swarmpy snapshot ls'"
        )
    if not checkpoint.has_copy:
        raise FailedPrecondition(
            f"service {service.name} has no checkpoint to return to: "
            f"{checkpoints.describe(state, checkpoint)}"
        )
    return checkpoint


def _restore(now: int, state: ClusterState, service: Service, key: str) -> list[Change]:
    checkpoint = _restorable(state, service)
    obstacle = lifecycle.restore_obstacle(state, checkpoint, service)
    if not is_reachable(state.nodes.get(checkpoint.node_id)):
        obstacle = f"the copy is on node {node_name(state, checkpoint.node_id)}, which is down"
    if checkpoint.id != key:
        obstacle = "a newer one has just replaced it"
    if obstacle:
        raise FailedPrecondition(f"service {service.name} cannot return to its checkpoint: {obstacle}")
    restored = replace(checkpoint, image=image_of(service.spec), spec=service.spec)
    return lifecycle.begin_restore(now, state, restored, requested=True)


COMMANDS = (Declaration(AdvanceCheckpoint, _advance, audit=ROUTINE),)
