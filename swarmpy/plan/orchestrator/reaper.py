"""The reaper: how much history is kept, and when a task that is to be removed is really gone.

What belongs here: deleting tasks. What does not: deciding that a task is to be removed (modes/replicated.py).
"""

from __future__ import annotations

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.restart_policy import attempts_of, ended_itself, last_of
from swarmpy.plan.orchestrator.slots import Slot, retire
from swarmpy.plan.orchestrator.update_failures import under_way
from swarmpy.plan.orchestrator.update_index import attempts_of_update, judged_by
from swarmpy.plan.scheduler.placement import FAILURE_WINDOW, FAILURES, MAX_FAILURES
from swarmpy.plan.types import NOTHING, Plan, earliest
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.snapshot import Snapshot

FEW = 10
"""Replicas up to which a service has too little history for placement to know the nodes where it fails."""


def of_slot(now: int, world: Snapshot, service: Service | None, slot: Slot) -> Plan:
    """One slot: removed tasks that are gone, unassigned ones that nobody wants, surplus history. Of a removed
    service (None) there is but what is to be removed."""
    changes = [change for task in slot.leaving for change in _gone(task)]
    if service is None or not slot.tasks:
        return Plan(tuple(changes))
    if isinstance(slot.place, str) and slot.place not in world.nodes:
        changes += [
            Delete("task", task.id, "its node was removed, and with it the place") for task in slot.tasks
            if task.desired > TaskState.RUNNING and _over(task)
        ]  # fmt: skip
        return Plan(tuple(changes))
    changes += [
        Put(retire(task, now), f"task {task.name} is no longer wanted") for task in slot.tasks
        if task.desired == TaskState.SHUTDOWN and task.status.state < TaskState.ASSIGNED
    ]  # fmt: skip
    limit = world.cluster.view.history_limit if world.cluster else 5
    wakes: list[int] = []
    if 0 <= limit < len(slot.tasks):
        kept = max(limit, kept_for_policy(slot))
        surplus = _surplus(slot, kept)
        counted = _counted(now, service, slot) if surplus else frozenset()
        wakes = [task.state_since + FAILURE_WINDOW for task in surplus if task.id in counted]
        surplus = [task for task in surplus if task.id not in counted]
        changes += [
            Delete("task", task.id, f"only {kept} tasks are kept per slot")
            for task in _dispensable(service, slot, surplus)
        ]
    return Plan(tuple(changes), earliest(wakes)) if changes or wakes else NOTHING


def _dispensable(service: Service, slot: Slot, surplus: list[Task]) -> list[Task]:
    """These tasks without those that tell what others are which stay."""
    if not surplus:
        return surplus
    run, needed = slot.run_of(slot.newest), set[str]()
    start = slot.tasks.index(run[0])
    if any(one.spec_version == run[0].spec_version and one not in surplus for one in slot.tasks[:start]):
        # A rollback took up an old version again: what is between keeps its older tasks apart from the run.
        needed.add(slot.tasks[start - 1].id)
    if under_way(service):
        # An update is judged, and paced, by the first task that each slot got by it, or by the first that ran
        # (update_index.py). What the first one replaced tells it from the others; what the newest one replaces says
        # whether it waits for room that is lost.
        attempts = attempts_of_update(service, slot)
        first, judged = attempts[0], judged_by(attempts)
        needed.update((first.id, slot.newest.replaces, judged.id if judged is not None else ""))
        if any(one not in surplus for one in run[: run.index(first)]):
            needed.add(first.replaces)
    return [task for task in surplus if task.id not in needed]


def _counted(now: int, service: Service, slot: Slot) -> frozenset[str]:
    """Ids of the tasks by which placement knows the nodes where a small service fails: without them it would
    go back to the same ones for ever."""
    if isinstance(slot.place, str) or (mode_of(service).replicas(service) or 0) > FEW:
        return frozenset()
    by_node: dict[str, list[str]] = {}
    for task in slot.tasks:
        recent = task.status.state in FAILURES and task.state_since > now - FAILURE_WINDOW
        if recent and task.spec_version == service.spec_version:
            by_node.setdefault(task.node_id, []).append(task.id)
    return frozenset(one for failed in by_node.values() for one in failed[-MAX_FAILURES:])


def kept_for_policy(slot: Slot) -> int:
    """How many tasks the slot keeps whatever the limit: MaxAttempts + 1, because restarts are counted from
    them."""
    most = max(attempts_of(task) for task in _may_follow(slot))
    return most + 1 if most else 0


def _may_follow(slot: Slot) -> list[Task]:
    """The tasks that a restart may still follow: the last one, and who runs on beside it, as an update may be
    taken back."""
    last = last_of(slot)
    return [task for task in slot.tasks if task is last or not _over(task)]


def _gone(task: Task) -> list[Change]:
    if task.desired == TaskState.REMOVE and _over(task):
        return [Delete("task", task.id, f"task {task.name} was to be removed and has ended")]
    return []


def _over(task: Task) -> bool:
    """Whether the task has ended, or never was on a node."""
    return task.status.state in TERMINAL or task.status.state < TaskState.ASSIGNED


def _surplus(slot: Slot, limit: int) -> list[Task]:
    """The oldest ended tasks beyond the limit. The last task of a slot stays whatever the limit: it says
    whether the slot may be filled again, or renewed where an older one still runs."""
    surplus = len(slot.tasks) - limit
    if surplus <= 0:
        return []
    keep = last_of(slot).id
    ended = [
        task for task in slot.tasks if task.desired > TaskState.RUNNING and _over(task) and task.id != keep
    ]
    for last in _may_follow(slot):
        if attempts := attempts_of(last):  # counted from what crashed, whoever else was there in between
            crashed = [task.id for task in slot.run_of(last) if ended_itself(task)]
            ended = [task for task in ended if task.id not in crashed[-attempts - 1 :]]
    return ended[:surplus]
