"""Start order after a reboot: a slot's first task after the reboot waits for its dependencies to be healthy.

Machines return in any order, and many programs connect to their database only once. The wait is stored on the
task, whose node prepares it but is not told to start it. The task's desired state cannot express the wait,
because the task may date from before the reboot, when it was free to start.

A task does not wait after a crash or a failover, or as a new replica, since no machine has booted since its
slot was last known to run.
"""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, RebootWait, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup import needs
from swarmpy.plan.lookup.namespaces import is_owner
from swarmpy.plan.nodes.liveness import RESTART_GRACE
from swarmpy.plan.orchestrator.probe_history import has_run
from swarmpy.plan.orchestrator.slots import Slot, service_slots
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 300 * SECOND
"""The limit of a wait, from the boot that caused it."""


def plan(now: int, state: ClusterState) -> Plan:
    """Begin and end the waits. This precedes the scheduler, so that a task is assigned with its wait."""
    rebooted = [node for node in state.nodes.rows.values() if now < node.rebooted_at + MAX_WAIT]
    waiting = state.tasks_in_reboot_wait()
    wanted = dict(_waits(now, state, rebooted)) if rebooted or waiting else {}
    changes: list[Change] = []
    for key in sorted(wanted.keys() | waiting.keys()):
        task = state.tasks[key]
        wait = wanted.get(key)
        if wait != task.reboot_wait:
            cause = f"is {wait.reason}" if wait else "no longer waits for its dependencies"
            changes.append(Put(replace(task, reboot_wait=wait), f"task {task.name} {cause}"))
    return Plan(tuple(changes), earliest(wait.until for wait in wanted.values()))


def _waits(now: int, state: ClusterState, rebooted: Sequence[Node]) -> Iterator[tuple[str, RebootWait]]:
    """Yield the wait of each task that has one now, by its ID."""
    for key, reason in _reasons(state).items():
        for slot in service_slots(state, state.services[key]):
            for task in slot.live:
                if task.status.state >= TaskState.STARTING or task.only_pulls:
                    continue
                until = _deadline(state, slot, task, rebooted)
                if now < until:
                    yield task.id, RebootWait(until=until, reason=reason)


# ---- which tasks start because of a reboot


def _deadline(state: ClusterState, slot: Slot, task: Task, rebooted: Sequence[Node]) -> int:
    """Return until when the task may wait, or 0 if its start follows no reboot.

    Once the task has a node, a later reboot of any other node does not count, because its own node may
    already have been told to start it.
    """
    since = _interrupted_at(state, slot, task)
    is_placed = task.status.state >= TaskState.ASSIGNED
    deadlines = [
        node.rebooted_at + MAX_WAIT
        for node in rebooted
        if node.rebooted_at >= since
        and (not is_placed or node.id == task.node_id or node.rebooted_at <= task.created_at)
    ]
    if task.reboot_wait is not None:
        deadlines.append(task.reboot_wait.until)
    return max(deadlines, default=0)


def _interrupted_at(state: ClusterState, slot: Slot, task: Task) -> int:
    """Return the earliest time since which the slot is known to have had no running task before `task`."""
    since = task.created_at
    for old in reversed(slot.tasks[: slot.tasks.index(task)]):
        if has_run(old):
            return min(since, _lost_at(state.nodes.get(old.node_id), old) or since)
        if old.status.state in (TaskState.FAILED, TaskState.COMPLETE):
            break
        since = old.created_at
    return since


def _lost_at(node: Node | None, task: Task) -> int:
    """Return the latest time at which the task can have gone down with its machine, or 0 if nothing suggests
    that it did.
    """
    if node is None:
        return 0
    if task.state_since - task.ran_for < node.rebooted_at:
        return node.rebooted_at
    # After a power cut, a slow machine is marked down only when its grace has passed.
    return node.status.grace_until - RESTART_GRACE if node.status.grace_until else 0


# ---- which services have something to wait for


def _reasons(state: ClusterState) -> dict[str, str]:
    """Return, by service ID, what the service's tasks would wait for."""
    found: dict[str, str] = {}
    for name in sorted(state.indexes["service", "requires"]):
        dependency = state.service_named(name)
        if dependency is None or dependency.view.is_job:
            continue
        if progress := _progress(state, dependency):
            reason = f"waiting for {dependency.name} to be healthy after a reboot: {progress}"
            for service in _held_back_by(state, dependency):
                found.setdefault(service.id, reason)
    return found


def _held_back_by(state: ClusterState, dependency: Service) -> Iterator[Service]:
    """Yield the services that wait for `dependency` to be healthy, and those that merely start after them.

    So an application that waits only for its migration also waits for the migration's database.
    """

    def followers(service: Service) -> list[Service]:
        return [one for one in state.services_requiring(service.name) if not _needs_healthy(one, service)]

    for direct in state.services_requiring(dependency.name):
        if _needs_healthy(direct, dependency):
            yield from (one for one in (direct, *needs.closure(direct, followers)) if one is not dependency)


def _needs_healthy(service: Service, dependency: Service) -> bool:
    """Return whether `service` waits for `dependency` to be healthy.

    A sharer does not wait here for the owner of its namespaces, because the owner's readiness may need the
    sharer. The sharer's node waits for the owner's health check instead.
    """
    name = dependency.name.lower()
    return dependencies.from_labels(service.view.labels).get(name) == dependencies.HEALTHY and not is_owner(
        service, name
    )


def _progress(state: ClusterState, service: Service) -> str:
    """Describe how far the service's return has got.

    Return "" if one of its tasks serves, or if waiting would not help.
    """
    tasks = (state.task_map_of(service.id) or {}).values()
    if any(task.is_healthy and _is_confirmed(state, task) for task in tasks):
        return ""
    live = [task for task in tasks if task.desired <= TaskState.RUNNING]
    placed = [task for task in live if task.status.state >= TaskState.ASSIGNED]
    returned = [task for task in placed if not _is_away(state.nodes.get(task.node_id))]
    if any(task.status.state is not TaskState.RUNNING or not _is_confirmed(state, task) for task in returned):
        return "it is starting"
    if returned or not (live or service.view.is_global):
        return ""
    if node := _awaited_node(state, tasks):
        return f"node {node.hostname} has yet to return"
    # The scheduler has not seen a node that has just returned, so a task's error says nothing yet.
    fits = any(capacity.estimate(state, task, 1, state.nodes, lambda _: False).count for task in live[:1])
    return "it is starting" if fits else ""


def _awaited_node(state: ClusterState, tasks: Iterable[Task]) -> Node | None:
    """Return a node that is away and could run the service, preferably the node that ran it last."""
    history = sorted(tasks, key=lambda task: (task.created_at, task.id), reverse=True)
    if not history:
        return None
    for node in (*(state.nodes.get(task.node_id) for task in history), *state.nodes):
        if node is not None and _is_away(node) and not capacity.static_misfit(state, history[:1], node):
            return node
    return None


def _is_confirmed(state: ClusterState, task: Task) -> bool:
    """Return whether the task's state is from its node's present boot, and that node is in contact."""
    node = state.nodes.get(task.node_id)
    return node is not None and node.status.state is NodeState.READY and task.state_since >= node.rebooted_at


def _is_away(node: Node | None) -> bool:
    """Return whether the node, or its Engine, may yet come back."""
    if node is None or node.status.has_left:
        return False
    return node.status.state is not NodeState.READY or bool(node.description.problem)
