"""Events of type `task`, which Swarm lacks: a task started, failed, completed or was shut down."""

from collections.abc import Iterator
from typing import Any

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.orchestrator.failures import failure_message, is_failure
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

TASK = "task"
FAIL = "fail"


def diff_task_events(old: ClusterState, new: ClusterState) -> Iterator[dict[str, Any]]:
    """Yield the task events between two cluster states, in ID order."""
    for key in sorted(changed_ids(old.tasks, new.tasks)):
        before = old.tasks.get(key)
        task = new.tasks.get(key)
        if task is None:
            continue
        action = _action(task)
        if action and (before is None or before.status.state < min(task.status.state, TaskState.COMPLETE)):
            yield {
                "Type": TASK,
                "Action": action,
                "Actor": {"ID": task.id, "Attributes": _attributes(new, task, action)},
                "scope": "swarm",
                "time": task.updated_at // SECOND,
                "timeNano": task.updated_at,
            }


def _action(task: Task) -> str:
    if task.status.state not in TERMINAL:
        return "start" if task.status.state == TaskState.RUNNING else ""
    if is_failure(task):
        return FAIL
    return "complete" if task.status.state == TaskState.COMPLETE else "shutdown"


def _attributes(state: ClusterState, task: Task, action: str) -> dict[str, str]:
    node = state.nodes.get(task.node_id)
    found = {
        "name": f"{task.service_name}.{task.slot or task.node_id}",
        "service": task.service_name,
        "service.id": task.service_id,
        "node": node.hostname if node else task.node_id,
        "node.id": task.node_id,
    }
    if action == FAIL:
        found["error"] = failure_message(task)
        if task.status.container_id:
            found["exitCode"] = str(task.status.exit_code)
    return found
