"""What tasks and services wait for on a node that is up, but does not do what it was asked to."""

from typing import NamedTuple

from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.limits import SICK_NODE_TIMEOUT
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator import sick_nodes
from swarmpy.plan.orchestrator.promotion import stop_timeout
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.cluster_state import ClusterState


class NodeWait(NamedTuple):
    """A wait for a node. Without a `text`, there is none."""

    text: str = ""
    is_stalled: bool = False
    """Whether it has lasted, and only the node's repair or loss will end it."""


def of_task(now: int, state: ClusterState, task: Task) -> NodeWait:
    """Return what the task's node has failed to do for it."""
    node = state.nodes.get(task.node_id)
    if node is None or not is_reachable(node) or not holds_resources(task.status.state):
        return NodeWait()
    if not sickness.is_sick(node):
        return NodeWait(_unexplained_delay(now, state, task, node))
    cause = f"because {sickness.describe(node)}: {sickness.REMEDY}"
    if task.desired > TaskState.RUNNING:
        return NodeWait(f"has not stopped, {cause}", _is_stop_overdue(now, state, task))
    if sick_nodes.is_unstarted(task):
        return NodeWait(f"has not started, {cause}", sickness.is_overdue(now, node))
    if task.job:
        return NodeWait(f"may have ended unnoticed, {cause}")
    service = state.services.get(task.service_id)
    if service is None or task.is_canary or not is_dirty(service, task, node):
        return NodeWait()
    if sick_nodes.postpones_update(state, service, task):
        return NodeWait(f"keeps running its old version, {cause}", sickness.is_overdue(now, node))
    return NodeWait()


def of_service(now: int, state: ClusterState, service: Service) -> NodeWait:
    """Return the most serious wait of the service's tasks.

    A task that does not stop stalls no service: its successor starts after a timeout, or has its own wait.
    """
    found = NodeWait()
    for task in state.tasks_of(service.id):
        wait = of_task(now, state, task)
        if not wait.text:
            continue
        text = f"task {task.name} {wait.text}"
        if wait.is_stalled and task.desired <= TaskState.RUNNING:
            return NodeWait(text, is_stalled=True)
        if not found.text:
            found = NodeWait(text)
    return found


def _is_stop_overdue(now: int, state: ClusterState, task: Task) -> bool:
    return now > task.updated_at + stop_timeout(state, [task])


def _unexplained_delay(now: int, state: ClusterState, task: Task, node: Node) -> str:
    """Describe a step that takes far too long on a node that reports no problem, or return ""."""
    if task.desired > TaskState.RUNNING:
        is_late = _is_stop_overdue(now, state, task)
        step = "stopped"
    else:
        is_assigned = task.status.state is TaskState.ASSIGNED
        is_late = is_assigned and now > task.state_since + SICK_NODE_TIMEOUT * SECOND
        step = "accepted"
    return f"has not been {step} by node {node.hostname}: check its disk and Engine" if is_late else ""
