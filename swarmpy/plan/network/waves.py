"""How soon the nodes that run none of some changed tasks need their new network tables.

An update replaces several tasks at a time, and each of them changes the tables three times. While more tasks
of that wave are starting, its changes wait, so that a node gets one update for the wave.
"""

from collections.abc import Iterable, Sequence, Set
from enum import Enum, auto

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.network.tables import has_container
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.types import TaskChange
from swarmpy.state.cluster_state import ClusterState


class Urgency(Enum):
    """The kinds of changes, from the most urgent."""

    FAILURE = auto()
    """A node may be sending traffic to something that is gone."""
    NORMAL = auto()
    LOW = auto()
    """The previous tables still serve every request, and no starting task needs the new ones."""


def new_endpoints(changes: Iterable[TaskChange]) -> set[str]:
    """Return the IDs of the tasks that enter the tables, or whose version does."""
    return {
        new.id
        for old, new in changes
        if new
        and has_container(new)
        and not (old and has_container(old) and old.only_pulls == new.only_pulls)
    }


def urgency(
    before: ClusterState, after: ClusterState, changes: Sequence[TaskChange], unsent: Set[str]
) -> Urgency:
    """Classify a commit with these `changes` of tasks. `unsent` has the `new_endpoints` that nodes lack."""
    if before.nodes is not after.nodes or any(_may_have_failed(*change) for change in changes):
        return Urgency.FAILURE
    if (
        before.services is not after.services
        or before.standalone_containers is not after.standalone_containers
    ):
        return Urgency.NORMAL
    if any(new and new.id in unsent and _must_be_known(before, new) for _, new in changes):
        return Urgency.NORMAL
    services = {task.service_id for change in changes if not _has_drained(*change) for task in change if task}
    return Urgency.LOW if all(_is_mid_wave(before, after, key) for key in services) else Urgency.NORMAL


def _may_have_failed(old: Task | None, new: Task | None) -> bool:
    """Return whether a task that may get traffic has a new status, other than for a stop that was ordered."""
    if old is None or new is None or old.status.state is not TaskState.RUNNING or old.status == new.status:
        return False
    return old.desired is TaskState.RUNNING or new.status.state in (TaskState.COMPLETE, TaskState.FAILED)


def _must_be_known(before: ClusterState, task: Task) -> bool:
    """Return whether other nodes need a new task's endpoint before it serves.

    On an overlay network, it gets no reply from a node that does not know it. On the ingress network, it
    opens no connection, but the proxies must know its version before any of them uses that.
    """
    if task.desired is not TaskState.RUNNING:
        return False
    ingress = before.ingress_network()
    if ingress is None or any(one.network_id != ingress.id for one in task.networks):
        return True
    siblings = (before.task_map_of(task.service_id) or {}).values()
    return not any(one.is_healthy and one.template == task.template for one in siblings)


def _has_drained(old: Task | None, new: Task | None) -> bool:
    """Return whether a task has stopped as it was told to, which it is only once it gets no traffic."""
    if old is None or old.desired <= TaskState.RUNNING or old.kept or old.is_resumable:
        return False
    return old.status.state in TERMINAL or (new is not None and new.status.state is TaskState.SHUTDOWN)


def _is_mid_wave(before: ClusterState, after: ClusterState, service_id: str) -> bool:
    service = after.services.get(service_id)
    if service is None or not is_updating(service):
        return False
    earlier = (before.task_map_of(service_id) or {}).values()
    tasks = (after.task_map_of(service_id) or {}).values()
    return any(task.is_healthy for task in earlier) and any(map(_is_starting, tasks))


def _is_starting(task: Task) -> bool:
    return task.desired is TaskState.RUNNING and TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING
