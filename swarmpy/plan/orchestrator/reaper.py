"""Task reaper: enforces the task history limit and deletes tasks marked for removal."""

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import RUN_ENDED, Service, Task
from swarmpy.plan.orchestrator import in_place
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.probe_history import last_to_run, reference_tasks
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own, last_task, max_attempts
from swarmpy.plan.orchestrator.slots import Slot, retire
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.orchestrator.update_index import deciding_task, update_attempts
from swarmpy.plan.scheduler.placement import FAILURE_STATES, FAILURE_WINDOW, MAX_FAILURES
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.plan.volumes.kept import image_mounts, mounted_paths
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

SMALL_SERVICE_REPLICAS = 10
"""Up to this many replicas, recent failures are retained so that the scheduler can avoid their nodes."""


def reap_slot(now: int, state: ClusterState, service: Service | None, slot: Slot) -> Plan:
    """Delete the slot's terminated removed tasks and excess history, and shut down unneeded unassigned tasks.
    `service` is None if it was removed.
    """
    changes = [change for task in slot.removing for change in _delete_if_ended(task)]
    if service is None or not slot.tasks:
        return Plan(tuple(changes))
    if isinstance(slot.slot_key, str) and slot.slot_key not in state.nodes:
        changes += [
            Delete("task", task.id, "the slot's node was removed")
            for task in slot.tasks
            if task.desired > TaskState.RUNNING and _has_ended(task)
        ]
        return Plan(tuple(changes))
    changes += [
        Put(retire(task, now), f"task {task.name} is no longer needed")
        for task in slot.tasks
        if task.desired == TaskState.SHUTDOWN and task.status.state < TaskState.ASSIGNED
    ]
    if service.runs is not None:  # the tasks of earlier runs are kept for as long as their run is
        slot = Slot(slot.slot_key, tuple(task for task in slot.tasks if task.run_state != RUN_ENDED))
    limit = state.cluster.view.history_limit if state.cluster else 5
    wake_times: list[int] = []
    if 0 <= limit < len(slot.tasks):
        retained = max(limit, min_history(slot))
        surplus = _excess_history(slot, retained)
        recent_failures = _recent_failure_ids(now, service, slot) if surplus else frozenset()
        wake_times = [task.state_since + FAILURE_WINDOW for task in surplus if task.id in recent_failures]
        surplus = [task for task in surplus if task.id not in recent_failures]
        changes += [
            Delete("task", task.id, f"only {retained} tasks are kept per slot")
            for task in _deletable(service, slot, surplus)
        ]
    return Plan(tuple(changes), earliest(wake_times)) if changes or wake_times else EMPTY_PLAN


def _deletable(service: Service, slot: Slot, surplus: list[Task]) -> list[Task]:
    """Filter out of `surplus` the tasks that are needed to interpret the remaining history, to judge
    the next version, or for their container.
    """
    if not surplus:
        return surplus
    run = slot.version_run(slot.newest)
    needed = reference_tasks(service, slot.tasks)
    needed.update(in_place.awaited_tasks(last_task(slot)))
    last = last_to_run(slot.tasks)
    if last is not None and last.status.listeners:  # its replacement must listen too
        needed.add(last.id)
    if last is not None and image_mounts(slot.newest.template).keys() - mounted_paths(last.template):
        needed.add(last.id)  # a kept folder is yet to be copied from its container
    start = slot.tasks.index(run[0])
    if any(item.spec_version == run[0].spec_version and item not in surplus for item in slot.tasks[:start]):
        # A rollback reused an old version: keep a task that separates its older tasks from this run.
        needed.add(slot.tasks[start - 1].id)
    if is_updating(service):
        # Update failures and pacing depend on each slot's first new task, or the first that ran. The first
        # task's predecessor identifies it as first; the newest task's predecessor shows whether the slot is
        # stranded by a lost node.
        attempts = update_attempts(service, slot)
        first = attempts[0]
        deciding = deciding_task(attempts)
        needed.update((first.id, slot.newest.replaces, deciding.id if deciding is not None else ""))
        if any(item not in surplus for item in run[: run.index(first)]):
            needed.add(first.replaces)
    return [task for task in surplus if task.id not in needed]


def _recent_failure_ids(now: int, service: Service, slot: Slot) -> frozenset[str]:
    """Return the IDs of a small service's recently failed tasks. Without them, the scheduler would keep
    choosing the nodes on which it fails.
    """
    if isinstance(slot.slot_key, str) or (mode_of(service).replicas(service) or 0) > SMALL_SERVICE_REPLICAS:
        return frozenset()
    by_node: dict[str, list[str]] = {}
    for task in slot.tasks:
        recent = task.status.state in FAILURE_STATES and task.state_since > now - FAILURE_WINDOW
        if recent and task.spec_version == service.spec_version:
            by_node.setdefault(task.node_id, []).append(task.id)
    return frozenset(item for failed in by_node.values() for item in failed[-MAX_FAILURES:])


def min_history(slot: Slot) -> int:
    """Return the minimum history for the slot: MaxAttempts + 1, because restarts are counted from it."""
    max_restarts = max(max_attempts(task) for task in _restart_candidates(slot))
    return max_restarts + 1 if max_restarts else 0


def _restart_candidates(slot: Slot) -> list[Task]:
    """Return the tasks that may still be restarted: the last one, and any still running alongside it, since
    an update can be rolled back.
    """
    last = last_task(slot)
    return [task for task in slot.tasks if task is last or not _has_ended(task)]


def _delete_if_ended(task: Task) -> list[Change]:
    if task.desired == TaskState.REMOVE and _has_ended(task):
        return [Delete("task", task.id, f"task {task.name} was marked for removal and has terminated")]
    return []


def _has_ended(task: Task) -> bool:
    """Return whether the task has terminated or was never assigned."""
    return task.status.state in TERMINAL or task.status.state < TaskState.ASSIGNED


def _excess_history(slot: Slot, limit: int) -> list[Task]:
    """Return the oldest terminated tasks beyond `limit`. The slot's last task is always kept, because it
    determines whether the slot may be refilled, or updated while an older task still runs.
    """
    surplus = len(slot.tasks) - limit
    if surplus <= 0:
        return []
    last_id = last_task(slot).id
    ended = [
        task
        for task in slot.tasks
        if task.desired > TaskState.RUNNING and _has_ended(task) and task.id != last_id
    ]
    for last in _restart_candidates(slot):
        if attempts := max_attempts(last):  # keep the crashes that count toward MaxAttempts
            crashed = [task.id for task in slot.version_run(last) if exited_on_its_own(task)]
            ended = [task for task in ended if task.id not in crashed[-attempts - 1 :]]
    return ended[:surplus]
