"""Finds the tasks whose container a task may restart in place; see plan/orchestrator/in_place.py."""

from operator import attrgetter

from msgspec.structs import replace

from swarmpy.model.lifecycle import MESSAGE_ENFORCED, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, KEPT, RELEASED, Task
from swarmpy.model.specs import TaskTemplate, endpoint_view
from swarmpy.state.cluster_state import ClusterState

RESTART_STEP = 1_000_000
"""What a deployment adds to `ForceUpdate` to restart the existing containers.

A restart that a user requests adds 1 instead, which gives new containers.
"""


def named_by(state: ClusterState, task: Task) -> list[Task]:
    """Return the tasks that `Task.in_place` names, whatever their spec, newest first."""
    keys = task.in_place.predecessors if task.in_place else ()
    return [state.tasks[key] for key in keys if key in state.tasks]


def is_trial(task: Task) -> bool:
    """Return whether the task is a trial, which shows if a new container does better than the slot's
    old one.
    """
    return task.in_place is not None and task.in_place.is_trial


def predecessors(state: ClusterState, task: Task) -> list[Task]:
    """Return the tasks whose container `task` may take over if it gets their node, newest first."""
    return [] if is_trial(task) else with_same_spec(state, task)


def with_same_spec(state: ClusterState, task: Task) -> list[Task]:
    """Return the tasks that `Task.in_place` names and whose container would suit `task`, newest first."""
    return [old for old in named_by(state, task) if old.desired < TaskState.REMOVE and _is_same(old, task)]


def _is_same(old: Task, new: Task) -> bool:
    """Return whether two tasks ask for the same container.

    A restart that a user requests changes the template too, so it gets a new container.
    """
    if old.labels.get(ADOPTED_LABEL) in (KEPT, RELEASED):
        return False  # it started after the restored backup, and its template may be only an assumption
    if endpoint_view(old.endpoint).is_outdated_by(endpoint_view(new.endpoint)):
        return False
    return old.template == new.template or _comparable(old.view) == _comparable(new.view)


def _comparable(template: TaskTemplate) -> TaskTemplate:
    """Return the template without what does not affect the container.

    That is the placement, the restarts by deployments, and the order in which the cluster added mounts.
    """
    mounts = tuple(sorted(template.container.mounts, key=attrgetter("target")))
    container = replace(template.container, mounts=mounts)
    forced = template.force_update % RESTART_STEP
    return replace(
        template, container_spec=container, placement=TaskTemplate().placement, force_update=forced
    )


def preferred_node(state: ClusterState, task: Task) -> str:
    """Return the ID of the node with the container that a pending task could take over, or "".

    A task that was evicted or is being moved is meant to leave its node.
    """
    if task.node_id or not (found := predecessors(state, task)):
        return ""
    old = found[-1]
    is_leaving = old.desired <= TaskState.RUNNING or old.status.message == MESSAGE_ENFORCED
    return "" if is_leaving else old.node_id
