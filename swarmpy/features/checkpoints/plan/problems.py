"""What notifications, `doctor` and `explain` say about checkpoints."""

from collections.abc import Iterator
from dataclasses import replace

from swarmpy.features.checkpoints.plan import lifecycle
from swarmpy.model.labels.checkpoints import LABEL
from swarmpy.model.objects import Checkpoint, Service
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.cluster_state import ClusterState


def checkpoint_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each restore, each update without a copy, and each failure left to the user."""
    for checkpoint in facts.state.checkpoints:
        service = facts.state.service_named(checkpoint.service)
        if service is not None and (problem := _problem(facts, checkpoint, service)):
            is_latest = checkpoint is checkpoints.of_service(facts.state, service.name)
            yield replace(problem, superseded=not is_latest)


def _problem(facts: Facts, checkpoint: Checkpoint, service: Service) -> Problem | None:
    detail = checkpoints.describe(facts.state, checkpoint)
    occurred_at = 0
    if checkpoint.phase == "restored":
        label = "Data put back after a failed update"
        fix = "deploy a version that works"
        occurred_at = checkpoint.since
    elif checkpoint.phase == "skipped":
        label = "Updated without a checkpoint"
        fix = f"remove the cause before the next update, or set the label {LABEL}=false"
        occurred_at = checkpoint.since
    elif checkpoint.phase == "restoring" and checkpoint.reason:
        label = "Data cannot be put back"
        fix = f"remove the cause, or give the copy up with the label {LABEL}=false"
    elif checkpoint.phase == "kept" and not checkpoint.served_at and _has_failed(facts, checkpoint, service):
        label = "Data may have been migrated"
        detail = f"the copy of {checkpoints.subject(checkpoint)} was not put back: {checkpoint.reason}"
        restore = checkpoints.restore_advice(facts.state, checkpoint)
        fix = f"deploy a version that can read the data, or {restore}"
    else:
        return None
    return Problem(
        kind="checkpoint",
        subject=f"{checkpoint.id}/{checkpoint.phase}",
        name=service.name,
        severity="warning",
        label=label,
        detail=detail,
        fix=fix,
        link=f"services/{service.id}",
        stack=checkpoint.stack,
        occurred_at=occurred_at,
    )


def _has_failed(facts: Facts, checkpoint: Checkpoint, service: Service) -> bool:
    update = service.update
    is_paused = update is not None and update.state in PAUSED_STATES and not update.by_user
    is_rolled_back = checkpoints.image_of(service.spec) == checkpoint.image
    return is_paused or is_rolled_back or lifecycle.crashes_early(facts.now, facts.state, service)


def service_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the state of the service's checkpoint."""
    if checkpoint := checkpoints.of_service(state, service.name):
        yield checkpoints.describe(state, checkpoint)
        if checkpoint.phase == "kept" and not checkpoint.served_at:
            yield f"the copy is not put back unasked, because {checkpoint.reason}"
