"""Planner for canary tasks: starts and stops them, begins a step once they run, and aborts if one fails.

They have slots of their own, which the other planners do not see. A canary task is never restarted: one that
loses its node is replaced, and one that ends by itself ends the canary.
"""

from collections.abc import Iterator
from itertools import count, islice

from msgspec.structs import replace

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.objects import Canary, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import constraints
from swarmpy.plan.canary import obstacles, staging, status
from swarmpy.plan.orchestrator.failures import failure_message
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.restart import replacement_reason
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import is_template_dirty, new_tasks, retire
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

PENDING_TIMEOUT = 60 * SECOND
"""How long a canary task may be without a node before the canary is aborted."""


def plan(now: int, state: ClusterState, service: Service | None, slot_index: SlotIndex) -> Plan:
    """Reconcile the canary tasks of a service, which is None if it was removed."""
    tasks = sorted(slot_index.canaries.values(), key=lambda task: (task.slot, task.id))
    changes: list[Change] = []
    wake_times: list[int | None] = []
    if service is not None and (canary := service.active_canary) is not None:
        own = [task for task in tasks if canary.includes(task) and task.desired <= TaskState.RUNNING]
        if reason := _failure(now, state, service, own):
            service = staging.aborted(now, state, service, canary, reason)
            changes.append(Put(service, reason))
        else:
            tasks = [task for task in tasks if task not in own]
            changes += _run_step(now, state, service, canary, own)
            wake_times.append(_next_tick(now) if not canary.step_started_at or _unplaced(own) else None)
    bridging = _bridging(now, state, service, slot_index, tasks) if service is not None else []
    changes += (change for task in tasks if task not in bridging for change in _stop(now, service, task))
    wake_times.append(_next_tick(now) if bridging else None)
    return Plan(tuple(changes), earliest(wake_times))


def _next_tick(now: int) -> int:
    """Return the next whole second.

    Deadlines are checked once a second, so that the wake-up time does not depend on the scheduler.
    """
    return now - now % SECOND + SECOND


def _unplaced(tasks: list[Task]) -> list[Task]:
    return [task for task in tasks if task.status.state < TaskState.ASSIGNED]


def _failure(now: int, state: ClusterState, service: Service, tasks: list[Task]) -> str:
    for task in tasks:
        if exited_on_its_own(task):
            return f"task {task.name} failed: {failure_message(task)}"
    for task in _unplaced(tasks):
        if now - now % SECOND - task.created_at >= PENDING_TIMEOUT:
            return (
                f"task {task.name} could not be started for {PENDING_TIMEOUT // SECOND} s: {task.status.err}"
            )
    return obstacles.obstacle(state, service.requested)  # the cluster's volume affinity may have changed


def _run_step(
    now: int, state: ClusterState, service: Service, canary: Canary, tasks: list[Task]
) -> Iterator[Change]:
    candidate = service.requested
    wanted = status.wanted_tasks(service, canary)
    kept: list[Task] = []
    for task in tasks:
        reason = _unfit(state, candidate, task) or (
            "the canary has enough tasks" if len(kept) == wanted else ""
        )
        if reason:
            yield Put(retire(task, now, TaskState.REMOVE), reason)
        else:
            kept.append(task)
    used = {task.slot for task in state.tasks_of(service.id) if task.status.state not in TERMINAL}
    free = list(islice((slot for slot in count(MAX_REPLICAS + 1) if slot not in used), wanted - len(kept)))
    for task in new_tasks(now, state, candidate, free, origin="canary"):
        yield Put(task, f"the canary of service {service.name} needs {wanted} tasks")
    running = sum(task.status.state is TaskState.RUNNING for task in kept)
    if not canary.step_started_at and canary.state == "running" and 0 < wanted == running:
        begun = replace(status.at_step(canary, canary.step), percent=status.current_step(canary).percent)
        reason = canary.advanced_because or "its tasks are running"
        begun = status.noted(now, replace(begun, step_started_at=now), "step", reason)
        yield Put(status.with_progress(service, begun), reason)


def _unfit(state: ClusterState, candidate: Service, task: Task) -> str:
    """Return why a task that has not failed must be replaced, or ""."""
    if is_template_dirty(candidate, task.template, task.endpoint):
        return "the service was restarted, or got a new secret"
    node = state.nodes.get(task.node_id)
    if node and not constraints.node_matches(candidate.view.task_template.placement.constraints, node):
        return f"node {node.hostname} no longer meets the constraints"
    return replacement_reason(state, task)


def _bridging(
    now: int, state: ClusterState, service: Service, slot_index: SlotIndex, tasks: list[Task]
) -> list[Task]:
    """Return the promoted tasks that serve until the rolling update is done, so that it fails no request
    even with one replica. They give way to a replica that finds no room.
    """
    serving = [
        task
        for task in tasks
        if task.spec_version == service.spec_version
        and task.desired is task.status.state is TaskState.RUNNING
        and not replacement_reason(state, task)
    ]
    if not serving or compute_progress(state, service).converged:
        return []
    unplaced = _unplaced([task for slot in slot_index.slots.values() for task in slot.live])
    return (
        [] if any(now - now % SECOND - task.created_at >= PLACEMENT_TIMEOUT for task in unplaced) else serving
    )


def _stop(now: int, service: Service | None, task: Task) -> Iterator[Change]:
    """Stop and delete a task. Those of an aborted canary stay for their logs, until the next update."""
    canary = service.canary if service is not None else None
    stays = canary is not None and canary.state == "aborted" and canary.spec_version == task.spec_version
    desired = TaskState.SHUTDOWN if stays else TaskState.REMOVE
    if (task.desired is TaskState.REMOVE or not stays) and (
        task.status.state in TERMINAL or _unplaced([task])
    ):
        yield Delete("task", task.id, f"canary task {task.name} has ended")
    elif task.desired < desired:
        yield Put(retire(task, now, desired), "its canary has ended")
