"""The leader's decision about a canary's step: abort, go on to the next one, or wait."""

from collections.abc import Mapping
from functools import partial

from swarmpy.model.commands import DecideCanary
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Canary, Service, VersionFigures
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Counts, TaskTraffic, Versions
from swarmpy.plan.canary import judge, status
from swarmpy.state.cluster_state import ClusterState

MIN_REPORT_INTERVAL, MAX_REPORT_INTERVAL = 4 * SECOND, 60 * SECOND
"""Figures are recorded after a tenth of the step's age, within these bounds."""


def decide(
    now: int,
    state: ClusterState,
    service: Service,
    canary: Canary,
    window: Versions,
    sent: judge.Sent = judge.NOTHING_SENT,
) -> DecideCanary | None:
    """Return the command to submit, if any. `window` and `sent` are what this leader saw of the step."""
    step = status.current_step(canary)
    age = now - canary.step_started_at
    verdict = judge.judge(window, step_age(now, canary), sent) if service.view.routes else None
    figures = _figures(window.stable), _figures(window.canary)
    command = partial(
        DecideCanary,
        service=service.id,
        spec_version=canary.spec_version,
        step=canary.step,
        step_started_at=canary.step_started_at,
        stable=figures[0],
        candidate=figures[1],
    )
    if verdict is not None and verdict.outcome == judge.FAIL:
        return command(action="abort", reason=verdict.reason)
    if not canary.step_started_at:
        return None
    is_judged = verdict is not None and step.percent > 0
    reason = verdict.reason if verdict is not None and is_judged else ""
    if canary.state == "running" and 0 < step.duration <= age:
        if not _has_served(now, state, service, canary):
            reason = "its tasks are not all running"
        elif verdict is None or not is_judged or verdict.outcome == judge.PASS:
            return command(
                action="advance", reason=f"step {step.percent}% passed: {reason or 'no task failed'}"
            )
    interval = min(max(age // 10, MIN_REPORT_INTERVAL), MAX_REPORT_INTERVAL)
    changed = (*figures, reason) != (canary.stable, canary.candidate, canary.reason)
    return (
        command(action="report", reason=reason) if changed and now - service.updated_at >= interval else None
    )


def sent_since(
    state: ClusterState,
    service: Service,
    canary: Canary,
    first: Mapping[str, TaskTraffic],
    last: Mapping[str, TaskTraffic],
) -> judge.Sent:
    """Return the requests to each version between two readings of the tasks' totals."""
    to_stable = TaskTraffic()
    to_canary = TaskTraffic()
    for task in state.tasks_of(service.id):
        if task.id in last and (canary.includes(task) or not task.is_canary):
            added = last[task.id].total.since(first.get(task.id, TaskTraffic()).total)
            sent = TaskTraffic(added, last[task.id].waiting)
            if task.is_canary:
                to_canary += sent
            else:
                to_stable += sent
    return judge.Sent(to_stable, to_canary)


def step_age(now: int, canary: Canary) -> float:
    """Return the seconds for which the step's share has been in effect."""
    return (now - canary.step_started_at) / SECOND if canary.step_started_at else 0.0


def _has_served(now: int, state: ClusterState, service: Service, canary: Canary) -> bool:
    """Return whether all tasks run. One that replaced a lost task must outlast the monitor period first."""
    settled = min(service.requested.view.update.monitor, status.current_step(canary).duration)
    running = sum(
        canary.includes(task) and task.status.state is TaskState.RUNNING and now - task.state_since >= settled
        for task in status.live_tasks(state, service)
    )
    return 0 < status.wanted_tasks(service, canary) <= running


def _figures(counts: Counts) -> VersionFigures:
    return VersionFigures(
        requests=counts.requests, errors=counts.errors, latency_ms=float(counts.percentile(0.95) or 0)
    )
