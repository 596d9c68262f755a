"""Messages about scheduled jobs: notes for `explain`, and the changes that are logged."""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.model.labels.cron import LABEL, Schedule
from swarmpy.model.objects import JobRun, Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.cron import runs
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids


def next_run(service: Service) -> str:
    """Say when the job runs next."""
    schedule = runs.schedule_of(service)
    due = runs.runs_of(service).due
    if schedule is not None and schedule.suspended:
        return "schedule suspended"
    return f"next run {schedule.format_time(due)}" if schedule and due else "no run scheduled"


def deployment_notes(service: Service) -> Iterator[str]:
    """Yield the zone and the next run of a job with a schedule."""
    if service.runs is not None and (schedule := runs.schedule_of(service)):
        yield f"its schedule is in {schedule.timezone}: {next_run(service)}"


def status_line(service: Service) -> str:
    """Summarize the next run, and the run in progress or else the last result."""
    if runs.find(service, runs.RUNNING):
        return f"running, {next_run(service)}"
    last = runs.find(service, runs.SUCCEEDED, runs.FAILED)
    return f"last run {last.state}, {next_run(service)}" if last else next_run(service)


def schedule_notes(_now: int, _state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the schedule and the retained runs, newest first."""
    if service.runs is None:
        return
    schedule = runs.schedule_of(service)
    if schedule is not None:
        settings = f'"{service.view.labels[LABEL]}" in {schedule.timezone}, overlap {schedule.overlap}'
        yield f"scheduled at {settings}: {next_run(service)}"
    clock = schedule or Schedule("")
    for run in reversed(service.runs.history):
        when = clock.format_time(run.scheduled_at or run.started_at)
        origin = f"scheduled for {when}" if run.scheduled_at else f"started manually at {when}"
        yield f"run {run.number}, {origin}: {run.state}" + (f": {run.reason}" if run.reason else "")


def changed_runs(old: Service | None, new: Service | None) -> list[JobRun]:
    """Return the runs that are new or in a new state."""
    if new is None or new.runs is None:
        return []
    known = {run.number: run.state for run in runs.runs_of(old).history} if old else {}
    return [run for run in new.runs.history if known.get(run.number) != run.state]


def run_fields(run: JobRun) -> dict[str, str]:
    """Return the fields of a run's log line and event."""
    fields = {"run": str(run.number)}
    if run.scheduled_at:
        fields["scheduled"] = f"{datetime.fromtimestamp(run.scheduled_at // SECOND, UTC):%Y-%m-%dT%H:%M:%SZ}"
    return fields | ({"reason": run.reason} if run.reason else {})


def run_events(old: ClusterState, new: ClusterState) -> Iterator[tuple[Service, dict[str, str]]]:
    """Yield the service and the event's attributes for each run that changed between two states."""
    for key in sorted(changed_ids(old.services, new.services)):
        for run in changed_runs(old.services.get(key), new.services.get(key)):
            yield new.services[key], {**run_fields(run), "state": run.state}
