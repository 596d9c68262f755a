"""Progress: how far a service is, counted from one world. The only definition of *converged*.

What belongs here: counting. What does not: why it is not further (plan/explain.py).
"""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator import update_failures
from swarmpy.plan.orchestrator.modes.registry import is_completion, mode_of
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import is_dirty, slots_of
from swarmpy.state.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class Counts:
    """`running` tasks are wanted and were last seen running: one on a lost node, which is no longer wanted,
    is not counted (Swarm counts it). `desired`: replicas, or the wanted tasks of a global service.
    `current`: running and of the present spec. `completed` is for jobs."""

    running: int
    desired: int
    completed: int
    current: int
    converged: bool
    """Every slot has exactly its one task, of the present spec and running, and no update is under way; or
    the job has completed."""
    total: int
    """The slots that must run, or for a job complete."""


def progress(world: Snapshot, service: Service) -> Counts:
    """Count the tasks of a service."""
    tasks = world.tasks_of(service.id)
    wanted = [task for task in tasks if task.desired <= TaskState.RUNNING]
    running = [task for task in wanted if task.status.state == TaskState.RUNNING]
    current = [
        task for task in running
        if task.desired == TaskState.RUNNING and not is_dirty(service, task, world.nodes.get(task.node_id))
    ]  # fmt: skip
    mode = mode_of(service)
    total = mode.total(world, service)
    completed = sum(is_completion(service, task) for task in tasks)
    done = len({task.place for task in current}) if mode.rolling else completed
    single = all(len(slot.live) <= 1 for slot in slots_of(world, service))
    return Counts(
        running=len(running),
        desired=mode.desired(service, tasks),
        completed=completed,
        current=len(current),
        converged=done == total and single and not update_failures.under_way(service),
        total=total,
    )


def gave_up(world: Snapshot, service: Service) -> bool:
    """Whether a task of the current spec has failed, and its restart policy allows no replacement."""
    return any(task.status.state != TaskState.COMPLETE for task in _final_tasks(world, service))


def finished_slots(world: Snapshot, service: Service) -> int:
    """How many slots have a task of the current spec that exited with 0 and is not restarted."""
    return sum(task.status.state == TaskState.COMPLETE for task in _final_tasks(world, service))


def _final_tasks(world: Snapshot, service: Service) -> list[Task]:
    final = (task for slot in slots_of(world, service) if not slot.live for task in occupants(slot))
    return [task for task in final if task.spec_version == service.spec_version]
