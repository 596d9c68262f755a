"""The planner of scheduled jobs: ends a finished run, starts one that is due, and retires old tasks.

A run's start and the next due time are written in one change to the service. A scheduled time is therefore
handled once, whichever leader commits it.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.model.labels.cron import QUEUE, REPLACE, Schedule
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import RUN_ENDED, JobRun, Service, Task
from swarmpy.plan.cron import runs
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_active
from swarmpy.plan.orchestrator.failures import failure_message
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.restart_policy import may_restart
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, is_template_dirty, retire
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_REASON_LENGTH = 200

_WHY_MISSED = "either the cluster had no leader, or its clock was set forward"
"""Both look the same to the planner: the scheduled time is further in the past than it should be."""


def plan(now: int, state: ClusterState, service: Service, slots: Mapping[SlotKey, Slot]) -> Plan:
    """Advance a job that has `runs`. The other planners create the tasks of the run in progress."""
    updated = service
    wall = runs.wall_time(now, service)
    active = runs.find(service, runs.RUNNING)
    if active and (ended := _ended(now, state, service, active, slots)):
        updated = runs.record(updated, ended)
    if updated.is_between_runs and (queued := runs.find(updated, runs.QUEUED)):
        updated = runs.start(now, state, updated, queued)
    if 0 < runs.runs_of(updated).due <= wall and (schedule := runs.schedule_of(service)):
        updated = _handle_due_time(now, state, updated, schedule)
    changes = [] if updated is service else [Put(updated, f"the runs of job {service.name} advanced")]
    due = runs.runs_of(updated).due
    return Plan((*changes, *_retire_tasks(now, updated, slots)), now + due - wall if due > wall else None)


def _handle_due_time(now: int, state: ClusterState, service: Service, schedule: Schedule) -> Service:
    """Start, queue or skip the run for the latest scheduled time. Earlier ones share one skipped entry."""
    first = runs.runs_of(service).due
    wall = runs.wall_time(now, service)
    latest = schedule.latest(first, wall)
    service = replace(service, runs=replace(runs.runs_of(service), due=schedule.next_after(wall)))
    if any(run.scheduled_at == latest for run in runs.runs_of(service).history):
        return service  # the clock was far behind for a while
    if latest != first:
        reason = f"missed, like any other time before {schedule.format_time(latest)}: {_WHY_MISSED}"
        service = runs.record(service, runs.new_run(service, runs.SKIPPED, first, reason))
    active = runs.find(service, runs.RUNNING)
    queued = runs.find(service, runs.QUEUED)
    if wall - latest > schedule.catch_up:
        outcome = runs.SKIPPED
        reason = f"missed by more than the catch-up window: {_WHY_MISSED}"
    elif active is None or schedule.overlap == REPLACE:
        return runs.start(now, state, service, runs.new_run(service, runs.RUNNING, latest))
    elif queued is not None:
        outcome = runs.SKIPPED
        reason = f"run {queued.number} was already queued"
    elif schedule.overlap == QUEUE:
        outcome = runs.QUEUED
        reason = f"waiting for run {active.number}"
    else:
        outcome = runs.SKIPPED
        reason = f"run {active.number} was still in progress"
    return runs.record(service, runs.new_run(service, outcome, latest, reason))


def _ended(
    now: int, state: ClusterState, service: Service, run: JobRun, slots: Mapping[SlotKey, Slot]
) -> JobRun | None:
    """Return the run with its result, or None if one of its tasks runs or is yet to be created."""
    used = {key: slot for key, slot in slots.items() if slot.tasks and _is_part_of(slot.newest, run)}
    if any(task.status.state not in TERMINAL for slot in used.values() for task in slot.live):
        return None
    finished = {key for key, slot in used.items() if not may_restart(slot, slot.newest)}
    if per_node := mode_of(service).per_node:
        done = finished >= {node.id for node in state.nodes if is_active(node) and is_eligible(service, node)}
    else:
        done = len(finished) >= service.view.mode.job_counts[1]
    if not done:
        return None
    failed = [slot.newest for slot in used.values() if slot.newest.status.state != TaskState.COMPLETE]
    reason = "no node was eligible" if per_node and not used else ""
    if failed:
        last = max(failed, key=lambda task: (task.state_since, task.id))
        cause = failure_message(last) if last.status.err else "it was stopped, or its node was lost"
        reason = f"{len(failed)} of {len(used)} tasks failed: {cause}" if len(used) > 1 else cause
    result = runs.FAILED if reason else runs.SUCCEEDED
    return replace(
        run, state=result, ended_at=runs.wall_time(now, service), reason=reason[:MAX_REASON_LENGTH]
    )


def _is_part_of(task: Task, run: JobRun | None) -> bool:
    return run is not None and task.spec_version == run.iteration


def _retire_tasks(now: int, service: Service, slots: Mapping[SlotKey, Slot]) -> Iterator[Change]:
    """Free the slots of runs that have ended, and remove the tasks of runs that have left the history."""
    active = runs.find(service, runs.RUNNING)
    kept = {run.iteration for run in runs.runs_of(service).history if run.iteration}
    for task in (task for key in sorted(slots) for task in slots[key].tasks):
        if task.spec_version not in kept:
            yield Put(retire(task, now, TaskState.REMOVE), f"the run of task {task.name} left the history")
        elif not _is_part_of(task, active):
            if task.run_state != RUN_ENDED:
                ended = replace(retire(task, now), run_state=RUN_ENDED)
                yield Put(ended, f"the run of task {task.name} has ended")
        elif _is_pending_with_old_spec(service, task):  # the update may be what lets it be placed
            yield Put(retire(task, now, TaskState.REMOVE), f"job {service.name} was updated")


def _is_pending_with_old_spec(service: Service, task: Task) -> bool:
    pending = task.status.state < TaskState.ASSIGNED
    return pending and is_template_dirty(service, task.template, task.endpoint) is not False
