"""Admission of agents' reports: what a node says of its own tasks.

An agent may only move its own tasks, only forwards, and only in the states that agents own; everything else
in a report is dropped silently, because reports are repeated and may cross with newer decisions.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.commands import ReportTasks, Result
from swarmpy.model.lifecycle import (
    MESSAGE_ENFORCED,
    SELF_TERMINATED,
    TERMINAL,
    TaskState,
    is_valid_transition,
)
from swarmpy.model.objects import Task, TaskStatus
from swarmpy.plan.admission.validate import is_container_id
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState

FIRST_AGENT_STATE = TaskState.ACCEPTED
"""The first state that belongs to the agent."""
MAX_BATCH_BYTES = 800_000
"""Bytes of the tasks in one part of a report: well below what the leader commits at once (manager/writer)."""
TASK_OVERHEAD_BYTES = 1_000
"""Bytes that a task has besides its template."""


def report(now: int, state: ClusterState, command: ReportTasks) -> tuple[list[Change], Result]:
    """The changes that a report makes."""
    changes: list[Change] = []
    for task_id, status in command.statuses:
        task = state.tasks.get(task_id)
        if task is None or task.node_id != command.node:
            continue
        updated = _transition(now, task, status)
        if updated is not None:
            changes.append(Put(updated, f"node reported {status.state.api_name}"))
    return changes, Result(id=command.node)


def split_report(
    state: ClusterState, statuses: tuple[tuple[str, TaskStatus], ...]
) -> tuple[tuple[tuple[str, TaskStatus], ...], ...]:
    """A node's report in parts, each of whose changes fit one entry of the log: a change of a task carries
    all of it. Reports may be taken up in parts, as each task's status is about itself."""
    batches: list[list[tuple[str, TaskStatus]]] = [[]]
    remaining = MAX_BATCH_BYTES
    for task_id, status in statuses:
        task = state.tasks.get(task_id)
        size = TASK_OVERHEAD_BYTES + len(status.err.encode())
        if task is not None:
            size += len(task.template.encode()) + len(task.endpoint.encode())
        if size > remaining and batches[-1]:
            batches.append([])
            remaining = MAX_BATCH_BYTES
        batches[-1].append((task_id, status))
        remaining -= size
    return tuple(tuple(batch) for batch in batches)


def _transition(now: int, task: Task, status: TaskStatus) -> Task | None:
    if status.state < FIRST_AGENT_STATE or status.state in (TaskState.REMOVE, TaskState.ORPHANED):
        return None
    if not is_valid_transition(task.status.state, status.state):
        return None
    if not is_container_id(status.container_id):  # its beginning is a name in the task's networks
        status = replace(status, container_id="")
    updated = apply_status(now, task, status)
    return updated if updated.status != task.status else None


def apply_status(now: int, task: Task, status: TaskStatus) -> Task:
    """The task with the status that its node reports."""
    enforced = task.status.message == MESSAGE_ENFORCED
    if enforced:  # why it has to go stays with it
        status = replace(status, message=MESSAGE_ENFORCED, err=task.status.err)
    if status.state == task.status.state:
        return replace(task, status=status)
    if enforced and status.state in TERMINAL:
        status = replace(status, state=TaskState.REJECTED)  # as Swarm calls it
    elif task.desired > TaskState.RUNNING and status.state in SELF_TERMINATED:
        # It was to end: however that went, as with a machine that lost its power, nobody's program failed.
        status = replace(status, state=TaskState.SHUTDOWN)
    ran_for = max(0, now - task.state_since) if task.status.state == TaskState.RUNNING else task.ran_for
    return replace(task, status=status, state_since=now, ran_for=ran_for)
