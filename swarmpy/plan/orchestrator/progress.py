"""Service progress counts, and the single definition of convergence."""

from dataclasses import dataclass

from swarmpy.model import status_text
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.nodes import sickness
from swarmpy.plan.orchestrator import update_failures
from swarmpy.plan.orchestrator.modes.registry import is_job_completion, mode_of
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own, occupants
from swarmpy.plan.orchestrator.slots import Slot, is_dirty, is_stopped, service_slots
from swarmpy.plan.orchestrator.update_index import next_attempt_at
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class ServiceProgress:
    """Task counts of a service.

    `running` counts the slots with a live task last seen running; unlike in Swarm, none on a down node.
    `desired` is the replica count, or the desired tasks of a global service. `current` counts running tasks
    with the current spec. `completed` applies to jobs.
    """

    running: int
    desired: int
    completed: int
    current: int
    converged: bool
    """Whether every slot has exactly one task, running the current spec, with no update in progress; or the
    job has completed, or is between scheduled runs.
    """
    total: int
    """Number of slots that must be running (for a job, complete)."""


def compute_progress(state: ClusterState, service: Service) -> ServiceProgress:
    """Count the tasks of a service, without those of a canary."""
    tasks = [task for task in state.tasks_of(service.id) if not task.is_canary]
    live = [task for task in tasks if task.desired <= TaskState.RUNNING]
    running = [task for task in live if task.status.state == TaskState.RUNNING]
    current = [
        task
        for task in running
        if task.desired == TaskState.RUNNING and not is_dirty(service, task, state.nodes.get(task.node_id))
    ]
    mode = mode_of(service)
    total = mode.target_slots(state, service)
    completed = sum(is_job_completion(service, task) for task in tasks)
    done = len({task.slot_key for task in current}) if mode.rolling else completed
    no_overlap = all(len(slot.live) <= 1 for slot in service_slots(state, service))
    return ServiceProgress(
        running=len({task.slot_key for task in running}),
        desired=mode.desired_tasks(service, tasks),
        completed=completed,
        current=len(current),
        converged=service.is_between_runs
        or (done == total and no_overlap and not update_failures.is_updating(service)),
        total=total,
    )


def has_exhausted_restarts(state: ClusterState, service: Service) -> bool:
    """Return whether a task with the current spec has failed and its restart policy allows no replacement."""
    if any(task.status.state != TaskState.COMPLETE for task in final_tasks(state, service)):
        return True
    updated = service_slots(state, service) if service.update else ()
    return any(_keeps_old_task(state, service, slot) for slot in updated)


def _keeps_old_task(state: ClusterState, service: Service, slot: Slot) -> bool:
    """Return whether an update's last attempt in the slot has failed, and the old task stays."""
    last = slot.newest
    if not (slot.live and last.spec_version == service.spec_version and exited_on_its_own(last)):
        return False
    is_outdated = all(is_dirty(service, task, state.nodes.get(task.node_id)) for task in slot.live)
    return is_outdated and next_attempt_at(state, slot, service) is None


def count_stopping(state: ClusterState, service: Service) -> int:
    """Count the tasks that have been told to stop, still run, and are worth waiting for."""
    unwanted = (task for task in state.tasks_of(service.id) if task.desired > TaskState.RUNNING)
    awaited = (task for task in unwanted if not sickness.is_sick(state.nodes.get(task.node_id)))
    return sum(task.status.state == TaskState.RUNNING and not is_stopped(state, task) for task in awaited)


@dataclass(frozen=True, slots=True)
class Unplaced:
    """Why a task has no node, and since when it has waited for one."""

    error: str
    since: int


def find_unplaced(state: ClusterState, service: Service) -> Unplaced | None:
    """Return the longest of the tasks' waits for a node, except for those that end by themselves.

    Those are the waits for a busy volume, and for the room that the service's other tasks are about to free.
    """
    tasks = list(state.tasks_of(service.id))
    live = [task for task in tasks if task.desired <= TaskState.RUNNING]
    pending = (task for task in live if task.status.state is TaskState.PENDING and task.status.err)
    stuck = [task for task in pending if status_text.pending_reason(task.status.err) != "volume-busy"]
    job_runs = service.view.is_job and any(task.status.state is TaskState.RUNNING for task in live)
    if not stuck or job_runs or count_stopping(state, service):
        return None
    first = min(stuck, key=lambda task: task.created_at)
    ended = (
        task.state_since
        for task in tasks
        if task.slot_key == first.slot_key and task.status.state in TERMINAL
    )
    return Unplaced(first.status.err, max([first.created_at, *ended]))


def count_finished_slots(state: ClusterState, service: Service) -> int:
    """Count the slots whose task has the current spec, exited with status 0 and will not be restarted."""
    return sum(task.status.state == TaskState.COMPLETE for task in final_tasks(state, service))


def final_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the tasks with the current spec that have ended and will not be restarted."""
    final = (task for slot in service_slots(state, service) if not slot.live for task in occupants(slot))
    return [task for task in final if task.spec_version == service.spec_version]
