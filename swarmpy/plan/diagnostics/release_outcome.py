"""Whether a release has succeeded or failed, judged by the tasks of the stack's services and its routes."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from swarmpy.model import limits
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, ReleaseSpec, Service
from swarmpy.model.route_probes import LOOP, LOOP_CURE
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.canary import notes as canary_notes
from swarmpy.plan.diagnostics import earlier_failures, node_waits, unhealthy
from swarmpy.plan.orchestrator import completion, progress
from swarmpy.plan.orchestrator.failures import (
    Failing,
    failure_message,
    find_failing,
    inherited_check_notes,
    open_failures,
    update_failures,
)
from swarmpy.plan.orchestrator.probes import describe_status, looping_route
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes import checkpoints, conversions
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Verdict:
    """The state of one service or of a whole release, and a phrase about it."""

    state: Literal["running", "succeeded", "failed"]
    text: str = ""
    failed: tuple[str, ...] = ()
    """For a release, the services that have failed."""
    excused: bool = False
    """For a service, whether it counts as succeeded only because it was failing before the release."""
    is_rolling_back: bool = False
    """For a failed service, whether its rollback is in progress and worth waiting for."""


def judge(now: int, state: ClusterState, release: Release) -> Verdict:
    """Return the state of a stack's latest release."""
    verdicts = judge_services(now, state, release)
    if failed := tuple(name for name, one in verdicts.items() if one.state == "failed"):
        return Verdict("failed", f"service {failed[0]}: {verdicts[failed[0]].text}", failed)
    if release.route_failure:
        return Verdict("failed", release.route_failure)
    if release.steps or release.awaits_verdict or any(one.state != "succeeded" for one in verdicts.values()):
        return Verdict("running")
    notes = (f"service {name}: {one.text}" for name, one in verdicts.items() if one.excused)
    return Verdict("succeeded", "; ".join(notes))


def judge_each(
    now: int, state: ClusterState, release: Release, services: Iterable[Service]
) -> dict[str, Verdict]:
    """Return the state of these services of the release's stack, by name, whatever its routes answer.

    A service that the release leaves unchanged counts too, unless it was failing before and is no worse.
    A job that the release did not start gets no verdict.
    """
    kept = history.specs_of(state, release)
    verdicts = {}
    for service in services:
        name = service.name
        if service.runs is None and (name in release.changed or not service.view.is_job):
            verdict = _judge_service(now, state, release, service, kept.get(name))
            if verdict.state != "succeeded" and earlier_failures.is_excused(now, state, release, service):
                text = f"it was failing before this release ({verdict.text})"
                verdict = Verdict("succeeded", text, excused=True)
            verdicts[name] = verdict
    return verdicts


def judge_services(now: int, state: ClusterState, release: Release) -> dict[str, Verdict]:
    """Return the state of all services. One routed service stays `running` until the routes are judged."""
    names = sorted({*history.specs_of(state, release), *release.changed})
    verdicts = judge_each(now, state, release, filter(None, map(state.service_named, names)))
    check = release.route_check
    is_done = all(one.state == "succeeded" for one in verdicts.values())
    if check and release.awaits_verdict and (is_done or check.reason):
        text = "checking the stack's routes" + (f": {check.reason}" if check.reason else "")
        for before in check.baselines[:1]:
            if verdicts.get(before.service, Verdict("succeeded")).state == "succeeded":
                verdicts[before.service] = Verdict("running", text)
    return verdicts


def _judge_service(
    now: int, state: ClusterState, release: Release, service: Service, kept: ReleaseSpec | None
) -> Verdict:
    elapsed = now - release.applied_at
    update = service.update
    if wait := hold_status(now, state, service):
        hopeless = wait.state == "blocked" or (
            wait.state == "stalled" and _is_overdue(now, wait.since, elapsed)
        )
        return Verdict("failed" if hopeless else "running", wait.reason)
    if (canary := service.canary) is not None and canary.active:
        return Verdict("running", canary_notes.summary(service, canary))
    if canary and canary.state == "aborted" and _has_left_release(state, release, service, kept):
        return Verdict("failed", canary_notes.summary(service, canary))
    if update is not None and update.by_user:
        return Verdict("running", update.message)
    if checkpoints.is_at_work(state, service):
        return Verdict("running", "its task is stopped")
    phase = update.state if update else ""
    counts = progress.compute_progress(state, service)
    failing = find_failing(now, state, service, service_slots(state, service))
    problem = _problem(now, state, service, failing, elapsed)
    undone = phase.startswith("rollback") and _has_left_release(state, release, service, kept)
    stuck = phase.endswith("paused") and (service.name in release.changed or not counts.converged)
    if update and (undone or stuck):
        if phase == ROLLBACK_STARTED and problem:
            return Verdict("failed", f"{update.message}, but {problem}")
        text = update.message + _cause(state, service, failing) + _advice(state, service)
        return Verdict("failed", text, is_rolling_back=phase == ROLLBACK_STARTED)
    if problem:
        return Verdict("failed", problem + _advice(state, service))
    if slow := unhealthy.slow_start(state, service):
        return Verdict("running", slow)
    verdict = _judge_conversion(now, state, release, service)
    return verdict or _judge_tasks(now, state, release, service, counts, failing)


def is_in_effect(state: ClusterState, release: Release) -> bool:
    """Return whether the services that the release changed still have its specs."""
    kept = history.specs_of(state, release)
    changed = filter(None, map(state.service_named, release.changed))
    return not any(_has_left_release(state, release, one, kept.get(one.name)) for one in changed)


def _has_left_release(
    state: ClusterState, release: Release, service: Service, kept: ReleaseSpec | None
) -> bool:
    """Return whether a rollback or an aborted canary has left the service without the release's spec."""
    if kept is None:  # the specs were too large to record
        return release.source == "deploy" and service.name in release.changed
    return kept.id != specs.of_service(state, service).id


def _cause(state: ClusterState, service: Service, failing: Failing | None) -> str:
    """Return why the tasks of a failed update ended, as a suffix.

    After a rollback, `failing` is None, so the cause comes from the update's last failed task.
    """
    if failing:
        return f"; {failing.cause}"
    last = max(update_failures(state, service), key=lambda task: task.state_since, default=None)
    return f"; {failure_message(last)}" if last else ""


def _advice(state: ClusterState, service: Service) -> str:
    """Return advice, as a suffix, for a service that fails only its image's health check, or whose tasks only
    exit with code 0.
    """
    for note in inherited_check_notes(state.at, state, service):
        return f"; {note}"
    failed = update_failures(state, service)
    if service.view.routes or not failed or any(task.status.err for task in failed):
        return ""
    return f"; {completion.ADVICE}"


def _judge_tasks(
    now: int,
    state: ClusterState,
    release: Release,
    service: Service,
    counts: progress.ServiceProgress,
    failing: Failing | None,
) -> Verdict:
    phase = service.update.state if service.update else ""
    if service.view.is_job:
        text = f"{counts.completed}/{counts.total} completed"
        return Verdict("succeeded" if counts.converged else "running", text)
    text = f"{counts.current}/{counts.total} up to date"
    finished = progress.count_finished_slots(state, service)
    converged = counts.converged or (finished and counts.current + finished == counts.total)
    if service.awaits_verdict and service.traffic_check and service.traffic_check.reason:
        return Verdict("running", f"{text}, waiting for a verdict: {service.traffic_check.reason}")
    if not converged or phase == "updating" or (failing and failing.looping):
        return Verdict("running", text + (f", {failing.summary}" if failing else ""))
    started = (task.state_since for task in state.tasks_of(service.id) if task.desired == TaskState.RUNNING)
    monitored = failing or service.name in release.changed or release.restores
    if monitored and counts.current and now - max(started) < service.view.update.monitor:
        return Verdict("running", f"{text}, verifying")
    if loop := _redirect_loop(state, release, service):
        return Verdict("failed", loop)
    return Verdict("succeeded", text)


def _redirect_loop(state: ClusterState, release: Release, service: Service) -> str:
    """Describe a route whose visitors get endless redirects, or return "".

    An earlier release's tasks may not have been probed since their route was repaired. They count only if
    the service is unchanged, and the stack has never worked.
    """
    if not service.view.routes:
        return ""
    since = release.created_at
    if service.name not in release.changed and not history.last_successful(
        state, release.stack, release.number
    ):
        since = 0
    route = looping_route(state, service, since)
    return f"{describe_status(route, LOOP)}; {LOOP_CURE}" if route else ""


def _judge_conversion(now: int, state: ClusterState, release: Release, service: Service) -> Verdict | None:
    """Return the verdict that the conversion of a service's volume implies, or None.

    A stalled conversion fails only the release that began it, because rolling back any other release would
    not cancel the conversion.
    """
    conversion = conversions.of_service(now, state, service)
    if conversion is None:
        return None
    if not conversion.stalled:
        return Verdict("running", conversion.summary)
    if conversion.required and conversion.began_at >= release.created_at:
        return Verdict("failed", conversion.summary)
    return None


def _problem(now: int, state: ClusterState, service: Service, failing: Failing | None, elapsed: int) -> str:
    """Return why waiting for the service is no use, or ""."""
    if progress.has_exhausted_restarts(state, service):
        failed = open_failures(now, state, service, service_slots(state, service))
        last = max(failed, key=lambda task: task.state_since, default=None)
        cause = failure_message(last) if last else "its task was stopped"
        return f"{cause}; the restart policy allows no further attempt"
    live = [task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    often = failing and ((failing.looping and failing.count >= limits.MAX_SLOT_FAILURES) or not failing.exact)
    restarted_late = any(
        task.created_at >= now - elapsed + limits.MIN_FAILING_SECONDS * SECOND for task in live
    )
    if failing and often and restarted_late:
        return f"its tasks keep failing: {failing.summary}"
    conversion = conversions.of_service(now, state, service)
    if conversion is not None and not conversion.stalled:  # its tasks are pending for as long as it takes
        return ""
    if elapsed >= limits.UNHEALTHY_TIMEOUT * SECOND and (hung := unhealthy.hung_start(state, service)):
        return hung
    if stalled := _stalled_by_node(now, state, service, elapsed):
        return stalled
    unplaced = progress.find_unplaced(state, service)
    return unplaced.error if unplaced and _is_overdue(now, unplaced.since, elapsed) else ""


def _is_overdue(now: int, since: int, elapsed: int) -> bool:
    """Return whether a stall has lasted for PENDING_TIMEOUT of a release that is `elapsed` old."""
    return min(elapsed, now - since) >= limits.PENDING_TIMEOUT * SECOND


def _stalled_by_node(now: int, state: ClusterState, service: Service, elapsed: int) -> str:
    """Describe what a sick node has failed to do for the service, once the release has waited long enough.

    Long enough is PENDING_TIMEOUT. It is only SICK_NODE_TIMEOUT if the node was stalled for that long, and
    none of the service's tasks started meanwhile.
    """
    timeout = limits.SICK_NODE_TIMEOUT * SECOND
    if elapsed < timeout:
        return ""
    since = now
    if elapsed < limits.PENDING_TIMEOUT * SECOND:
        since = now - timeout
        started = (task for task in state.tasks_of(service.id) if task.status.state == TaskState.RUNNING)
        if any(task.state_since > since for task in started):
            return ""
    wait = node_waits.of_service(since, state, service)
    return wait.text if wait.is_stalled else ""
