"""Admission rules for scheduled jobs, and `service run`."""

from msgspec.structs import replace

from swarmpy.model.commands import Result, RunJob
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.labels.cron import LABEL, QUEUE, Schedule, parse_timezone
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import JobRun, JobRuns, Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.admission import default_labels
from swarmpy.plan.cron import runs
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def is_scheduled(old: Service | None, new: Service) -> bool:
    """Return whether the job has or had a schedule, so that a create or update must start no run.

    The update that removes a schedule starts none either.
    """
    had_schedule = old is not None and old.runs is not None and runs.schedule_of(old) is not None
    return had_schedule or runs.schedule_of(new) is not None


def apply_spec(now: int, state: ClusterState, old: Service | None, new: Service) -> Service:
    """Set the next due time of a created or updated job, and keep its iteration. Raises InvalidArgument."""
    zone = _default_timezone(new.view)
    schedule = runs.schedule_of(replace(new, runs=JobRuns(default_timezone=zone)))
    due = schedule.next_after(runs.wall_time(now, new)) if schedule else 0
    if schedule is not None and not due:
        raise InvalidArgument(
            f'the schedule "{schedule.cron}" would never run, because its times do not exist in '
            f"{schedule.timezone}: choose other times"
        )
    if schedule is not None and schedule.suspended:
        due = 0
    if old is None:
        return replace(new, runs=JobRuns(due=due, default_timezone=zone), last_execution=0)
    if old.runs is not None and _timing(runs.schedule_of(old)) == _timing(schedule):
        # Keep the due time: it may have passed a moment ago, and its run may not have started yet.
        due = old.runs.due
    status = old.runs or JobRuns(history=_adopt_iteration(state, old))
    status = replace(status, due=due, default_timezone=zone, history=runs.trim(new, status.history))
    new = replace(new, runs=status, spec_version=old.spec_version, update=None)
    if (queued := runs.find(new, runs.QUEUED)) and not (due and schedule and schedule.overlap == QUEUE):
        reason = "the schedule was changed or suspended while it was queued"
        new = runs.record(new, replace(queued, state=runs.SKIPPED, reason=reason))
    return new


def _default_timezone(spec: ServiceSpec) -> str:
    """Return `JobRuns.default_timezone` for a job's spec."""
    if LABEL not in spec.labels or default_labels.TIMEZONE.is_on(spec):
        return ""
    variables = dict(entry.partition("=")[::2] for entry in spec.task_template.container.env)
    try:
        return parse_timezone(variables.get("TZ", "UTC").removeprefix(":"))
    except ValueError:  # such as a POSIX rule, which names no zone
        return "UTC"


def run(now: int, state: ClusterState, command: RunJob) -> Admitted:
    """Admit POST /swarmpy/v1/services/{id}/run. The result's ID is the job iteration. Raises ClusterError."""
    service = state.services.get(command.service)
    if service is None:
        raise NotFound(f"service {command.service} not found")
    if not service.view.is_job:
        raise InvalidArgument(
            f"service {service.name} is not a job, so it runs all the time: to replace its tasks, use "
            f"`swarmpy service restart {service.name}`"
        )
    busy = _has_unfinished_task(state, service) if service.runs is None else not service.is_between_runs
    if busy and not command.replace:
        raise FailedPrecondition(
            f"job {service.name} is already running: wait for it to finish, or stop it and start again with "
            "--replace"
        )
    if service.runs is None:
        started = replace(service, spec_version=runs.next_iteration(state, service), last_execution=now)
    else:  # a queued run would otherwise start after one with a higher number
        chosen = runs.find(service, runs.QUEUED) or runs.new_run(service, runs.RUNNING)
        started = runs.start(now, state, service, chosen)
    return [Put(started, "service run")], Result(id=str(started.spec_version))


def _timing(schedule: Schedule | None) -> tuple[str, str, bool] | None:
    return None if schedule is None else (schedule.cron, schedule.timezone, schedule.suspended)


def _adopt_iteration(state: ClusterState, job: Service) -> tuple[JobRun, ...]:
    """Return the initial run history of a job that gets a schedule.

    It holds the job's current iteration if that is still in progress, and is otherwise empty.
    """
    if not _has_unfinished_task(state, job):
        return ()
    return (JobRun(number=1, state=runs.RUNNING, iteration=job.spec_version, started_at=job.last_execution),)


def _has_unfinished_task(state: ClusterState, job: Service) -> bool:
    return any(
        task.desired <= TaskState.RUNNING and task.status.state not in TERMINAL
        for task in state.tasks_of(job.id)
    )


COMMANDS = (Declaration(RunJob, run, Permission.OWN_SERVICE),)
