"""What a client is told about its one-off task."""

from typing import Literal, NamedTuple

from swarmpy.features.oneoff.plan import cleanup, volumes
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.nodes import sickness
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState


class Progress(NamedTuple):
    """The state of a one-off command.

    A command has `exited` if it ended by itself, with any code. Without an exit code, it has `failed`.
    """

    state: Literal["preparing", "ready", "starting", "running", "exited", "failed"]
    message: str = ""
    exit_code: int | None = None


def progress(state: ClusterState, task: Task) -> Progress:
    """Return how far the command is."""
    if reason := cleanup.interruption(state, task):
        return Progress("failed", reason)
    status = task.status
    if status.state == TaskState.COMPLETE or (status.state == TaskState.FAILED and status.exit_code):
        return Progress("exited", status.err, status.exit_code)
    if status.state in TERMINAL:
        return Progress("failed", status.err or status.message)
    if status.state == TaskState.RUNNING or status.pid:  # as in Compose, it does not wait for its hooks
        return Progress("running")
    found = _before_start(state, task)
    return found._replace(message=sickness.describe(state.nodes.get(task.node_id)) or found.message)


def _before_start(state: ClusterState, task: Task) -> Progress:
    if task.desired == TaskState.RUNNING:
        return Progress("starting", "starting the container")
    if task.status.state == TaskState.READY:
        others = volumes.other_users(state, state.services[task.source_id], task)
        return Progress("ready", f"stopping task {others[0].name}" if others else "")
    message = task.status.err or task.status.message
    if task.node_id:
        message = f"node {node_name(state, task.node_id)}: {message}"
    return Progress("preparing", message)
