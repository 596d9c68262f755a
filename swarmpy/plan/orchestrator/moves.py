"""Task moves: which tasks must leave a working node, and how their replacements are created and recognized.

A replacement carries the time at which its move began in a task label, and passes it on if it fails to start.
The move's timeout therefore survives a leader change and does not depend on the task history.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.syntax.durations import parse_duration
from swarmpy.plan.lookup.namespaces import tasks_beside
from swarmpy.plan.nodes.status import is_emptying, is_reachable, is_shutting_down, is_usable
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.slots import is_template_dirty
from swarmpy.plan.scheduler.volumes import can_switch_copy
from swarmpy.plan.volumes import data, scratch
from swarmpy.state.cluster_state import ClusterState

STARTED_LABEL = "io.swarmpy.move-started"
"""Task label: when the move that created the task began (cluster time, ns)."""
REBALANCE_LABEL = "io.swarmpy.rebalance-started"
"""Task label: when the rebalance that created the task began (cluster time, ns)."""
TIMEOUT_LABEL = "io.swarmpy.move-timeout"
"""Service label: how long a move waits for its replacement to run."""
DEFAULT_TIMEOUT, MAX_TIMEOUT = 300 * SECOND, 24 * 3600 * SECOND


def parse_timeout(text: str) -> int | None:
    """Parse a move timeout into ns. Return None if it is invalid or out of range."""
    try:
        timeout = parse_duration(text)
    except ValueError:
        return None
    return timeout if 0 <= timeout <= MAX_TIMEOUT else None


def move_timeout(labels: Mapping[str, str]) -> int:
    """Return the service's move timeout in ns, or the default if it is missing or invalid."""
    timeout = parse_timeout(labels[TIMEOUT_LABEL]) if TIMEOUT_LABEL in labels else None
    return DEFAULT_TIMEOUT if timeout is None else timeout


def is_displaced(state: ClusterState, task: Task) -> bool:
    """Return whether the task must leave its node, but keeps serving until its turn to move.

    Other tasks stop at once: those that serve nothing yet, those of jobs, those whose host is shutting down,
    and those that cannot be replaced elsewhere because their service is global or never restarts.
    """
    if (
        task.job
        or task.one_off
        or not task.slot
        or (task.desired, task.status.state) != (TaskState.RUNNING, TaskState.RUNNING)
    ):
        return False
    node = state.nodes.get(task.node_id)
    is_unwanted = is_evicted(task) or not is_usable(node) or (is_emptying(node) and not has_data(state, task))
    must_leave = is_unwanted and is_reachable(node) and not is_shutting_down(node)
    return must_leave and task.view.restart_policy.condition != "none"


def has_data(state: ClusterState, task: Task) -> bool:
    """Return whether the task has a volume or data that no other node could serve at once, or shares
    namespaces with one that has.
    """
    return any(_has_own_data(state, one) for one in (task, *tasks_beside(state, task)))


def _has_own_data(state: ClusterState, task: Task) -> bool:
    for item in data.classify(state, task):
        if item.is_local_volume:
            if not (can_switch_copy(state, item.source, task) or item.source in scratch.sources(state, task)):
                return True
        elif item.holds_data and item.kind != "remote" and (item.source or item.is_only_writer):
            return True
    return False


def is_move(task: Task) -> bool:
    """Return whether a move created the task."""
    return STARTED_LABEL in task.labels


def is_unfinished_move(task: Task) -> bool:
    """Return whether a move created the task and it has never run."""
    return is_move(task) and task.status.state != TaskState.RUNNING and not task.ran_for


def is_rebalancing(service: Service, task: Task) -> bool:
    """Return whether the task was created by a rebalance that has not ended."""
    status = service.rebalance
    if status is None or status.completed_at:
        return False
    return task.labels.get(REBALANCE_LABEL) == str(status.started_at)


def is_withdrawn(task: Task) -> bool:
    """Return whether a rebalance gave the task up before it ran. Its slot then counts as untouched."""
    return REBALANCE_LABEL in task.labels and task.desired > TaskState.RUNNING and is_unfinished_move(task)


def prepares_first(service: Service, live: Sequence[Task]) -> bool:
    """Return whether the newest of a slot's `live` tasks is a stop-first replacement that is prepared while
    its predecessor still runs.
    """
    if len(live) < 2 or live[-1].desired is not TaskState.READY or not is_move(live[-1]):
        return False
    return service.update_order != "start-first"


def is_bounded(service: Service) -> bool:
    """Return whether the user has set a move timeout.

    A displaced task is then stopped after that timeout, whether or not its replacement runs.
    """
    return TIMEOUT_LABEL in service.view.labels


def would_leave_routes_unserved(state: ClusterState, service: Service) -> bool:
    """Return whether the service's displaced tasks must stay while they have nowhere to go, because no other
    task serves its routes.
    """
    if is_bounded(service) or not service.view.routes:
        return False
    tasks = (task for task in state.tasks_of(service.id) if not task.is_canary)
    return all(
        is_displaced(state, task) for task in tasks if task.desired is task.status.state is TaskState.RUNNING
    )


def deadline(service: Service, task: Task) -> int:
    """Return the time after which no move waits for `task` to run (cluster time, ns)."""
    return int(task.labels.get(STARTED_LABEL, task.created_at)) + move_timeout(service.view.labels)


def as_replacement(service: Service, task: Task, displaced: Task | None, started_at: int) -> Task:
    """Return the new `task` as part of a move."""
    return with_working_spec(service, replace(task, labels={STARTED_LABEL: str(started_at)}), displaced)


def with_working_spec(service: Service, task: Task, displaced: Task | None) -> Task:
    """Return the new `task`, with the spec of the `displaced` one if the service's spec is known to fail."""
    if displaced is None or not has_outlived_update(service, displaced):
        return task
    return replace(
        task,
        template=displaced.template,
        endpoint=displaced.endpoint,
        spec_version=displaced.spec_version,
        auth=displaced.auth,
    )


def has_outlived_update(service: Service, task: Task) -> bool:
    """Return whether the task is left over from an update that did not replace it.

    That is so if the service's update is paused, or has given up on a routed task within its failure ratio.
    Given the service's current spec, the task's replacement would fail, and the task would never leave its
    node.
    """
    state = service.update.state if service.update else ""
    if state.endswith("completed") and service.view.routes:
        return bool(is_template_dirty(service, task.template, task.endpoint))
    return state.endswith("paused")
