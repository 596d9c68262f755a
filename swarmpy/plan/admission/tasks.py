"""Admission of task status reports from agents.

An agent may only advance its own tasks, and only to states that agents own. Other entries are silently
dropped, because reports are retransmitted and can race with newer decisions.
"""

import posixpath

from msgspec.structs import replace

from swarmpy.model import codec
from swarmpy.model.api_calls import MAX_REFUSED_CALLS, is_call_name
from swarmpy.model.commands import ReportTasks, Result, WithdrawTask
from swarmpy.model.ids import is_engine_hostname
from swarmpy.model.lifecycle import (
    MESSAGE_ENFORCED,
    SELF_TERMINATED,
    TERMINAL,
    TaskState,
    is_valid_transition,
)
from swarmpy.model.limits import MAX_EXPOSED_PORTS, MAX_PROBES
from swarmpy.model.objects import Service, Task, TaskHealth, TaskStatus
from swarmpy.model.objects.tasks import WITHDRAWN_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.validate import is_container_id
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.orchestrator import completion, image_checks
from swarmpy.plan.volumes import missing
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

FIRST_AGENT_STATE = TaskState.ACCEPTED
"""The first task state that an agent may set."""
MAX_BATCH_BYTES = 800_000
"""Maximum total size of the tasks in one part of a report; well below the writer's batch limit."""
TASK_OVERHEAD_BYTES = 1_000
"""Estimated size of a task, excluding its template."""
MAX_IMAGE_VOLUMES = 4
MAX_PATH_LENGTH = 200
"""Limits on the number and path length of the image's declared volumes that a task's status stores."""
MAX_KEPT_FILES = MAX_KEPT_VOLUMES = 16
"""How many of its image's volumes a task can keep."""
MAX_ROUTE_LENGTH = 253 + 200
"""The longest host and path of a route."""
HEALTHY_RESET = 600 * SECOND
"""When a task has been healthy for this long, its count `TaskHealth.restarts` is reset."""


def report(now: int, state: ClusterState, command: ReportTasks) -> Admitted:
    """Return the task changes for a status report."""
    changes: list[Change] = []
    passed: list[Service] = []
    missed: list[tuple[Task, tuple[str, ...]]] = []
    for task_id, status in command.statuses:
        task = state.tasks.get(task_id)
        if task is None or task.node_id != command.node:
            continue
        names = status.missing_volumes
        files = status.kept_files[:MAX_KEPT_FILES]
        files = tuple(path[:MAX_PATH_LENGTH] for path in files if path.isprintable())
        calls = tuple(filter(is_call_name, status.refused_calls[:MAX_REFUSED_CALLS]))
        stored = replace(
            status, missing_volumes=(), layer_databases=(), kept_files=files, refused_calls=calls
        )
        if stored.hostname and not is_engine_hostname(stored.hostname):
            stored = replace(stored, hostname="")  # it becomes a DNS name
        updated = _transition(now, task, stored)
        if updated is not None:
            changes.append(Put(completion.decided(state, updated), f"node reported {status.state.api_name}"))
            if service := image_checks.first_to_pass(state, task, status):
                passed.append(service)
            if names and task.status.state not in TERMINAL:
                missed.append((task, names))
    servers = completion.record_servers(state, command.node, command.statuses)
    changes += image_checks.record_passes(passed, servers)
    return [*changes, *missing.record(state, missed)], Result(id=command.node)


def split_report(
    state: ClusterState, statuses: tuple[tuple[str, TaskStatus], ...]
) -> tuple[tuple[tuple[str, TaskStatus], ...], ...]:
    """Split a report into parts whose changes each fit in one Raft log entry; a change contains the whole
    task. Task statuses are independent, so the parts can be admitted separately.
    """
    batches: list[list[tuple[str, TaskStatus]]] = [[]]
    remaining = MAX_BATCH_BYTES
    for task_id, status in statuses:
        task = state.tasks.get(task_id)
        size = TASK_OVERHEAD_BYTES + len(status.err.encode())
        if task is not None:
            size += len(task.template.encode()) + len(task.endpoint.encode())
            size += _service_bytes(state, task, status)
        if size > remaining and batches[-1]:
            batches.append([])
            remaining = MAX_BATCH_BYTES
        batches[-1].append((task_id, status))
        remaining -= size
    return tuple(tuple(batch) for batch in batches)


def _service_bytes(state: ClusterState, task: Task, status: TaskStatus) -> int:
    """Return the size of the task's service if the status changes that too, or else 0."""
    service = state.services.get(task.service_id)
    is_first_listener = status.has_listened and service is not None and not service.has_listened
    if is_first_listener or image_checks.first_to_pass(state, task, status):
        return len(codec.encode(service))
    return 0


def _transition(now: int, task: Task, status: TaskStatus) -> Task | None:
    if status.state < FIRST_AGENT_STATE or status.state in (TaskState.REMOVE, TaskState.ORPHANED):
        return None
    if not is_valid_transition(task.status.state, status.state):
        return None
    if not is_container_id(status.container_id):  # its prefix becomes a DNS name
        status = replace(status, container_id="")
    if status.reuse and (status.reuse.container_id != status.container_id or task.in_place is None):
        status = replace(status, reuse=None)
    if status.exposed_ports:
        exposed = status.exposed_ports[:MAX_EXPOSED_PORTS]
        status = replace(status, exposed_ports=tuple(port for port in exposed if 0 < port < 2**16))
    if status.answers:
        answers = status.answers[:MAX_PROBES]
        status = replace(status, answers=tuple((route[:MAX_ROUTE_LENGTH], code) for route, code in answers))
    if status.image_volumes:
        paths = status.image_volumes[:MAX_IMAGE_VOLUMES]
        status = replace(status, image_volumes=tuple(path[:MAX_PATH_LENGTH] for path in paths))
    if status.covered_volumes:
        paths = status.covered_volumes[:MAX_KEPT_VOLUMES]
        status = replace(status, covered_volumes=tuple(path[:MAX_PATH_LENGTH] for path in paths))
    if status.empty_volumes:
        paths = status.empty_volumes[:MAX_KEPT_VOLUMES]
        status = replace(status, empty_volumes=tuple(path for path in paths if len(path) <= MAX_PATH_LENGTH))
    if status.reusable_volumes:
        valid = (item for item in status.reusable_volumes[:MAX_KEPT_VOLUMES] if _can_be_mounted(*item))
        status = replace(status, reusable_volumes=tuple(dict(valid).items()))
    updated = apply_status(now, task, status)
    return updated if updated.status != task.status else None


def _can_be_mounted(path: str, name: str) -> bool:
    """Return whether the path and name that a node reports for an anonymous volume are valid.

    The Engine generates the name of an anonymous volume in the same format as a container ID.
    """
    is_path = path.startswith("/") and path != "/" and path == posixpath.normpath(path) and path.isprintable()
    is_name = len(name) == 64 and is_container_id(name)
    return is_path and is_name and len(path) <= MAX_PATH_LENGTH and "{{" not in path


def apply_status(now: int, task: Task, status: TaskStatus) -> Task:
    """Return the task with the reported status applied."""
    enforced = task.status.message == MESSAGE_ENFORCED
    if enforced:  # keep the eviction reason
        status = replace(status, message=MESSAGE_ENFORCED, err=task.status.err)
    if status.unhealthy != task.status.unhealthy and status.state not in TERMINAL:
        task = _with_health_change(now, task)
    if status.state == task.status.state:
        return replace(task, status=status)
    if enforced and status.state in TERMINAL:
        status = replace(status, state=TaskState.REJECTED)  # as in Swarm
    elif task.desired > TaskState.RUNNING and status.state in SELF_TERMINATED:
        # The task was being shut down, so no exit (even by power loss) counts as a failure.
        status = replace(status, state=TaskState.SHUTDOWN)
    ran_for = max(0, now - task.state_since) if task.status.state == TaskState.RUNNING else task.ran_for
    return replace(task, status=status, state_since=now, ran_for=ran_for)


def _with_health_change(now: int, task: Task) -> Task:
    health = replace(task.health or TaskHealth(), since=now)
    if task.is_healthy and now - task.health_changed_at >= HEALTHY_RESET:
        health = replace(health, restarts=0)
    return replace(task, health=health)


def withdraw(_now: int, state: ClusterState, command: WithdrawTask) -> Admitted:
    """Label the task as withdrawn, unless it has gone or is wanted again."""
    task = state.tasks.get(command.task)
    if task is None or task.desired <= TaskState.RUNNING or WITHDRAWN_LABEL in task.labels:
        return [], Result(id=command.task)
    withdrawn = replace(task, labels=task.labels | {WITHDRAWN_LABEL: "true"})
    return [Put(withdrawn, f"task {task.name} leaves load balancing")], Result(id=task.id)


COMMANDS = (
    Declaration(ReportTasks, report, audit=ROUTINE),
    Declaration(WithdrawTask, withdraw, audit=ROUTINE),
)
