"""What a checkpoint's node has to do next, and what follows from its answer."""

from msgspec.structs import replace

from swarmpy.features.checkpoints.plan import exposure, lifecycle, storing
from swarmpy.model.labels.disks import DEFAULT_THRESHOLD
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Checkpoint, Service
from swarmpy.model.streams.checkpoints import Step
from swarmpy.plan.cluster import disk_settings
from swarmpy.plan.nodes import sickness
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.model.labels.routes import DEFAULT_HOLD_TIMEOUT

COPY_SHARE = 0.5
"""The share of a route's hold timeout that the last pass may take.

The rest is for stopping the old task and starting the new one.
"""


def due(state: ClusterState, checkpoint: Checkpoint) -> Step | None:
    """Return the step that the node can take now."""
    node = state.nodes.get(checkpoint.node_id)
    if node is None or node.status.state is not NodeState.READY:
        return None
    # A step would fail on a sick node, and the new image would then run without a copy.
    if sickness.is_sick(node):
        return None
    step = Step(action="discard", number=checkpoint.number, volumes=checkpoint.volumes)
    if checkpoint.phase == "discarding":
        return None if _is_reused(state, checkpoint) else step
    if checkpoint.phase == "restoring":
        is_held = len(lifecycle.held_volumes(state, checkpoint)) == len(checkpoint.volumes)
        if not is_held or lifecycle.users(state, checkpoint):
            return None
        return replace(step, action="restore", suffix=checkpoint.suffix, requested=checkpoint.requested)
    service = state.service_named(checkpoint.service)
    if service is None or not checkpoint.is_pending:
        return None
    prepared = [one for one in lifecycle.waiting_tasks(state, service) if one.status.state is TaskState.READY]
    if not prepared:
        return None
    step = replace(step, seconds=_time_limit(service))
    if checkpoint.phase == "copying":
        return replace(step, action="precopy", threshold=disk_settings.threshold(state) or DEFAULT_THRESHOLD)
    task = prepared[0]
    is_alone = {user.id for user in lifecycle.users(state, checkpoint)} == {task.id}
    return replace(step, action="complete", task=task.id) if is_alone else None


def _is_reused(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether the next checkpoint will start from these copies, and so copy only what has changed."""
    following = checkpoints.of_service(state, checkpoint.service)
    has_room = state.nodes[checkpoint.node_id].description.disk is None
    return has_room and following is not None and following.phase == "copying"


def _time_limit(service: Service) -> float:
    timeouts = [route.hold_timeout for route in service.view.routes if route.hold_timeout]
    return COPY_SHARE * min(timeouts, default=DEFAULT_HOLD_TIMEOUT)


def finished(now: int, state: ClusterState, checkpoint: Checkpoint, step: Step, refusal: str) -> list[Change]:
    """Return the changes after the node has taken or refused the step that is due."""
    if step.action == "discard":
        deleted = Delete("checkpoint", checkpoint.id, "its copies were deleted")
        return [*storing.of_replaced(now, state, checkpoint), deleted]
    if step.action == "restore":
        if refusal:  # nothing was replaced
            checkpoint = replace(checkpoint, suffix="")
        return lifecycle.conclude(now, state, checkpoint, "kept" if refusal else "restored", refusal)
    if refusal:
        return lifecycle.skip(now, checkpoint, refusal)
    if step.action == "precopy":
        return [lifecycle.enter(now, checkpoint, "ready")]
    reason = exposure.of_task(state, checkpoint, state.tasks[step.task])
    return [lifecycle.enter(now, replace(checkpoint, taken_at=now), "trial", reason)]


def failed(now: int, checkpoint: Checkpoint, error: str) -> list[Change]:
    """Return the changes after a step has failed repeatedly.

    A checkpoint that is still being copied is skipped. Otherwise the error is recorded and the step stays
    due, because a restore may already have replaced some of the data.
    """
    if checkpoint.is_pending:
        return lifecycle.skip(now, checkpoint, error)
    if checkpoint.reason == error:
        return []
    return [Put(replace(checkpoint, reason=error), error)]
