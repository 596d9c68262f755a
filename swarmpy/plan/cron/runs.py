"""Transitions of a scheduled job's run history. Each function returns a new service."""

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model.labels import cron
from swarmpy.model.labels.cron import Schedule
from swarmpy.model.objects import JobRun, JobRuns, Service
from swarmpy.state.cluster_state import ClusterState

QUEUED, RUNNING, SKIPPED = "queued", "running", "skipped"
SUCCEEDED, FAILED, REPLACED = "succeeded", "failed", "replaced"


def schedule_of(service: Service) -> Schedule | None:
    """Return the job's schedule. An invalid one, stored by an older version, counts as absent."""
    spec = service.view
    try:
        return (
            cron.from_labels(spec.labels, runs_of(service).default_timezone or "UTC") if spec.is_job else None
        )
    except ValueError:
        return None


def runs_of(service: Service) -> JobRuns:
    """Return the service's runs, which are empty if it has no schedule."""
    return service.runs or JobRuns()


def wall_time(now: int, service: Service) -> int:
    """Convert cluster time to the wall-clock time that the job's schedule follows."""
    return now + runs_of(service).clock_offset


def find(service: Service, *states: str) -> JobRun | None:
    """Return the latest run that is in one of the states."""
    return next((run for run in reversed(runs_of(service).history) if run.state in states), None)


def hung_run(now: int, service: Service) -> JobRun | None:
    """Return the run in progress if it has held up two later ones, and takes over twice as long as usual."""
    active = find(service, RUNNING)
    history = runs_of(service).history
    if active is None or history[-1].number - active.number < 2:
        return None
    usual = max((run.ended_at - run.started_at for run in history if run.state == SUCCEEDED), default=0)
    return active if wall_time(now, service) - active.started_at > 2 * usual else None


def next_iteration(state: ClusterState, service: Service) -> int:
    """Return a job iteration that no task has, even if the service already changed in this batch."""
    return max(state.version, service.spec_version, service.previous_spec_version) + 1


def new_run(service: Service, state: str, scheduled_at: int = 0, reason: str = "") -> JobRun:
    """Return a run with the next number."""
    number = max((run.number for run in runs_of(service).history), default=0) + 1
    return JobRun(number=number, state=state, scheduled_at=scheduled_at, reason=reason)


def start(now: int, state: ClusterState, service: Service, run: JobRun) -> Service:
    """Start `run` as a new job iteration, ending the run in progress if there is one. The spec and the
    rollback target do not change.
    """
    wall = wall_time(now, service)
    if active := find(service, RUNNING):
        reason = f"run {run.number} started before it finished"
        service = record(service, replace(active, state=REPLACED, ended_at=wall, reason=reason))
    iteration = next_iteration(state, service)
    started = replace(run, state=RUNNING, iteration=iteration, started_at=wall, reason="")
    return replace(record(service, started), spec_version=iteration, last_execution=now)


def record(service: Service, run: JobRun) -> Service:
    """Add the run to the history, or update its entry."""
    runs = runs_of(service)
    history = sorted(
        (*(other for other in runs.history if other.number != run.number), run), key=lambda item: item.number
    )
    last_success = run.ended_at if run.state == SUCCEEDED else runs.last_success
    return replace(service, runs=replace(runs, history=trim(service, history), last_success=last_success))


def trim(service: Service, history: Iterable[JobRun]) -> tuple[JobRun, ...]:
    """Apply the history limit. Skipped runs are counted separately, so that they displace no logs."""
    schedule = schedule_of(service)
    runs = tuple(history)
    limit = schedule.history if schedule else cron.DEFAULT_HISTORY
    dropped = {
        number
        for states in ((SKIPPED,), (SUCCEEDED, FAILED, REPLACED))
        for number in [run.number for run in runs if run.state in states][:-limit]
    }
    return tuple(run for run in runs if run.number not in dropped)
