"""The status of services, and the problems of services, scheduled jobs and releases."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from operator import is_
from typing import Literal

from swarmpy.model import status_text
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, Service, Task
from swarmpy.model.reasons import ProblemReason
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.canary import notes as canary_notes
from swarmpy.plan.canary.status import BY_USER
from swarmpy.plan.cron import runs
from swarmpy.plan.cron.notes import status_line
from swarmpy.plan.dependencies.conditions import Wait
from swarmpy.plan.diagnostics import unhealthy
from swarmpy.plan.diagnostics.outages import outage_of
from swarmpy.plan.nodes.status import is_reachable, is_unresponsive
from swarmpy.plan.orchestrator.failures import find_failing, is_failure
from swarmpy.plan.orchestrator.health import may_migrate
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.progress import ServiceProgress, compute_progress, count_finished_slots
from swarmpy.plan.orchestrator.resumption import is_unsupervised
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.problem_types import EVENT_LIFETIME, MINUTE, Facts, Problem, Status
from swarmpy.plan.problems.nodes import services_lost_with
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import is_blocked, listed, with_last_resort
from swarmpy.plan.volumes.writers import for_remote_writer
from swarmpy.state.cluster_state import ClusterState

START_LIMIT = 5 * MINUTE
"""How long a service may be starting, with no task running, before it counts as down."""
SETTLE_TIME = MINUTE
"""How long a slot may be without a task, as during a volume move, before that counts as final."""
LAST_RUN_FAILED = "Last run failed"


@dataclass(frozen=True, slots=True)
class ServiceHealth:
    """What a service's tasks say about it. Each message is "" if it does not apply."""

    service: Service
    counts: ServiceProgress
    finished: int
    """Slots whose task has exited with 0 and is not restarted."""
    failing: str
    unhealthy: str
    slow_start: str
    pending: str
    volume_wait: str
    reboot_wait: str
    stopped: str
    """Why tasks are missing although none is failing or pending."""
    held: Wait | None
    unsupervised: set[str]
    """The names of the nodes on which its missing tasks run without a daemon."""
    is_undone: bool
    """Whether it is a job that has failed for good, in a release that has been rolled back."""

    @property
    def converged(self) -> bool:
        """Whether the service runs as requested."""
        return self.counts.converged and not self.held and not self.service.active_canary

    @property
    def volatile(self) -> bool:
        """Whether the status can change as time passes, or with other services."""
        is_short = self.counts.running + self.finished < self.counts.total
        is_starting = is_short and mode_of(self.service).rolling and not self.pending
        return bool(self.failing or self.unhealthy or self.held or is_starting)

    @property
    def status(self) -> Status:
        """The most important thing to say about the service."""
        tone: Literal["warn", "bad"] = "warn" if self.counts.running else "bad"
        update = self.service.update
        if self.unsupervised and not self.failing:
            return Status(
                "warn",
                "Unsupervised",
                f"it was left running on {listed(self.unsupervised)}, where only the daemon does not answer; "
                "nothing restarts or updates it there until the daemon is back"
                + (f". Its replacement is {self.volume_wait}" if self.volume_wait else ""),
            )
        if self.volume_wait:
            return Status(tone, "Waiting for a volume", self.volume_wait)
        if update and update.state.endswith("paused") and not update.by_user:
            return Status(
                tone, f"{'Update' if update.state == 'paused' else 'Rollback'} paused", update.message
            )
        if self.is_undone or (self.converged and not mode_of(self.service).rolling):
            return self._ended_job()
        if self.unhealthy:
            return Status(tone, "Unhealthy", self.unhealthy, ProblemReason.UNHEALTHY)
        if self.failing:
            return Status(
                "bad" if self.counts.running < self.counts.total else "warn",
                "Failing",
                self.failing,
                ProblemReason.FAILING,
            )
        return self._without_failure(tone)

    def _without_failure(self, tone: Literal["warn", "bad"]) -> Status:
        if self.slow_start:
            return Status(tone, "Slow start", self.slow_start, ProblemReason.SLOW_START)
        if status_text.pending_reason(self.pending) in (*status_text.VOLUME_REASONS, "service-busy"):
            return Status("busy", "Starting", self.pending)
        if self.pending:
            return Status(tone, "Unschedulable", self.pending)
        if self.held:
            return self._hold(self.held)
        stopped = Status(tone, "Degraded" if self.counts.running else "Down", self.stopped)
        return stopped if self.stopped else self._progress()

    def _ended_job(self) -> Status:
        if self.is_undone:
            return Status("idle", "Rolled back", self.failing)
        if self.service.runs is None:
            return Status("idle", "Completed" if self.counts.total else "Idle")
        last = runs.find(self.service, runs.SUCCEEDED, runs.FAILED)
        if last and last.reason:
            return Status("warn", LAST_RUN_FAILED, last.reason, ProblemReason.LAST_RUN_FAILED)
        return Status("idle", "Scheduled", status_line(self.service))

    def _hold(self, held: Wait) -> Status:
        is_first = self.service.awaits_start
        if held.state == "waiting":
            return Status("busy", "Waiting to start" if is_first else "Update waiting", held.reason)
        return Status(
            "bad" if is_first else "warn", f"{'Start' if is_first else 'Update'} {held.state}", held.reason
        )

    def _progress(self) -> Status:
        update = self.service.update
        total = self.counts.total
        if (canary := self.service.active_canary) is not None:
            return Status("busy", f"Canary {canary.percent}%", canary_notes.summary(self.service, canary))
        if update and update.by_user:
            return Status("busy", "Paused", update.message)
        if update and update.state in ("updating", "rollback_started"):
            return Status("busy", "Updating" if update.state == "updating" else "Rolling back")
        if not mode_of(self.service).rolling:
            return Status("busy", "Running")
        if not total:
            return Status("idle", "No eligible node" if self.service.view.is_global else "Scaled to 0")
        if self.finished == total:
            return Status("idle", "Exited")
        if self.counts.running + self.finished < total:
            return Status("busy", "Starting", self.reboot_wait)
        return Status("ok", "Healthy")


def assess(now: int, state: ClusterState, service: Service) -> ServiceHealth:
    """Examine a service's tasks."""
    tasks = [task for task in state.tasks_of(service.id) if not task.is_canary]
    counts = compute_progress(state, service)
    failing = None
    if any(task.not_before or is_failure(task) for task in tasks):
        failing = find_failing(now, state, service, service_slots(state, service))
    live = [task for task in tasks if task.desired <= TaskState.RUNNING]
    finished = 0 if counts.converged else count_finished_slots(state, service)
    is_short = mode_of(service).rolling and counts.running + finished < counts.total
    # A task that may be migrating has its own time limits, so it is not reported as stopped. A problem that
    # began earlier would keep the slow start from being notified.
    is_migrating = any(
        task.status.state is TaskState.STARTING and may_migrate(state, service, task) for task in live
    )
    left_running = (task for task in tasks if is_unsupervised(state, task))
    return ServiceHealth(
        service=service,
        counts=counts,
        finished=finished,
        failing=failing.summary if failing else "",
        unhealthy=unhealthy.summary(state, service),
        slow_start=unhealthy.slow_start(state, service),
        pending=next((task.status.err for task in live if task.status.state < TaskState.ASSIGNED), ""),
        volume_wait=next(filter(None, (_volume_wait(state, service, task) for task in live)), ""),
        reboot_wait=next((task.reboot_wait.reason for task in live if task.reboot_wait), ""),
        stopped=_why_stopped(now, tasks, live, counts.total - finished)
        if is_short and not is_migrating
        else "",
        held=hold_status(now, state, service),
        unsupervised={node_name(state, task.node_id) for task in left_running} if is_short else set(),
        is_undone=failing is not None and _is_job_of_undone_release(state, service),
    )


def _is_job_of_undone_release(state: ClusterState, service: Service) -> bool:
    """Return whether a job has stopped trying, and the release that ran it has been rolled back."""
    if not service.view.is_job or any(slot.live for slot in service_slots(state, service)):
        return False
    rollbacks: list[Release] = []
    for release in reversed(history.releases_of(state, history.stack_of(service))):
        if service.name in release.changed:
            return any(one.restores < release.number for one in rollbacks)
        if release.restores and release.state == "succeeded":
            rollbacks.append(release)
    return False


def _volume_wait(state: ClusterState, service: Service, task: Task) -> str:
    """Describe the task's wait for its data if a person must end it, or return "".

    A prepared task has no error that describes its wait, so the reason is derived here.
    """
    if is_blocked(task):
        return task.status.err
    wait = for_remote_writer(state, service, task) if task.desired is TaskState.READY else None
    return with_last_resort(state, task, wait).reason if wait and wait.remedy else ""


def _why_stopped(now: int, tasks: Sequence[Task], live: Sequence[Task], wanted: int) -> str:
    """Explain missing tasks: the restart policy replaces none, or nothing has started for too long."""
    if tasks and len(live) < wanted and now - max(task.updated_at for task in tasks) >= SETTLE_TIME:
        return f"{wanted - len(live)} of {wanted} tasks have stopped and are not being replaced"
    if not live or any(task.status.state == TaskState.RUNNING for task in live):
        return ""
    first = min(live, key=lambda task: task.created_at)
    if now - first.created_at < START_LIMIT:
        return ""
    return f"no task has started within {START_LIMIT // MINUTE} minutes; one is {first.status.state.api_name}"


class StatusCache:
    """The status of each service. Only those that may have changed are assessed again."""

    def __init__(self) -> None:
        self.statuses: dict[str, Status] = {}
        self._sources: dict[str, tuple[object, ...]] = {}

    def refresh(self, now: int, state: ClusterState) -> Iterator[None]:
        """Bring `statuses` up to date, yielding after each service so that other work can run."""
        for key in self.statuses.keys() - state.services.rows.keys():
            del self.statuses[key]
            self._sources.pop(key, None)
        lost = filter(is_unresponsive, state.nodes.rows.values())
        on_lost_nodes = {task.service_id for node in lost for task in state.tasks_on(node.id)}
        for key, service in state.services.rows.items():
            reads_nodes = service.view.is_global or key in on_lost_nodes
            sources = (service, state.task_map_of(key), state.nodes if reads_nodes else None)
            if key in self._sources and all(map(is_, sources, self._sources[key], strict=False)):
                continue
            health = assess(now, state, service)
            self.statuses[key] = health.status
            self._sources.pop(key, None)
            if not health.volatile:
                self._sources[key] = sources
            yield


def service_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the services that are down, failing or stuck."""
    down = (node for node in facts.state.nodes if not is_reachable(node))
    lost_on = {service.id: node.id for node in down for service in services_lost_with(facts.state, node)}
    for key, status in facts.statuses.items():
        if status.severity is None or status.reason == ProblemReason.LAST_RUN_FAILED:
            continue
        service = facts.state.services[key]
        if service.runs is not None and status.reason == ProblemReason.FAILING:
            continue  # the run's outcome is reported instead
        problem = Problem(
            kind="service",
            subject=key,
            name=service.name,
            severity=status.severity,
            label=status.label,
            reason=status.reason,
            detail=status.detail,
            fix=f"see 'swarmpy explain {service.name}'",
            link=f"services/{key}",
            stack=history.stack_of(service),
            node_id="" if status.reason == ProblemReason.FAILING else lost_on.get(key, ""),
        )
        # Notify at once, because the start has already exceeded its usual time limit.
        if status.reason == ProblemReason.SLOW_START:
            problem = replace(problem, delay=0)
        yield with_outage(facts.state, problem, [service])


def with_outage(state: ClusterState, problem: Problem, services: Iterable[Service | None]) -> Problem:
    """Add the first outage among the services' routes to the problem.

    The outage's advice replaces the problem's fix.
    """
    outage = next(filter(None, (outage_of(state, service) for service in services)), None)
    return replace(problem, outage=outage.summary, fix=outage.advice) if outage else problem


def job_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the scheduled jobs whose last run failed, and those whose run in progress blocks the later runs.

    A failure remains a problem until a run succeeds.
    """
    for service in facts.state.indexes["service", "scheduled"].get("", {}).values():
        last = runs.find(service, runs.SUCCEEDED, runs.FAILED)
        if hung := runs.hung_run(facts.now, service):
            missed = runs.runs_of(service).history[-1].number - hung.number
            yield Problem(
                kind="job",
                subject=service.id,
                name=service.name,
                severity="warning",
                label="Run does not end",
                detail=f"run {hung.number} is still in progress, so the {missed} after it have not started",
                fix=f"see 'swarmpy service logs {service.name}'. To let the next run end it, run 'swarmpy "
                f"service update --schedule-overlap replace {service.name}'",
                link=f"services/{service.id}",
                stack=history.stack_of(service),
                delay=0,
            )
        elif last is not None and last.state == runs.FAILED:
            yield Problem(
                kind="job",
                subject=service.id,
                name=service.name,
                severity="warning",
                label=LAST_RUN_FAILED,
                reason=ProblemReason.LAST_RUN_FAILED,
                detail=last.reason,
                fix=f"see 'swarmpy service logs {service.name}', then 'swarmpy service run {service.name}'",
                link=f"services/{service.id}",
                stack=history.stack_of(service),
                delay=0,
            )


def canary_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the canaries that were aborted recently without a command. In a stack, the release fails too."""
    for service in facts.state.indexes["service", "canary"].get("aborted", {}).values():
        canary = service.canary
        stack = history.stack_of(service)
        if canary is None or canary.reason in BY_USER or facts.now - canary.ended_at > EVENT_LIFETIME:
            continue
        release = history.latest(facts.state, stack)
        if release is None or (release.state != "running" and release.ended_at < canary.ended_at):
            yield Problem(
                kind="canary",
                subject=f"{service.id}/{canary.spec_version}",
                name=service.name,
                severity="warning",
                label="Canary aborted",
                detail=canary.reason,
                fix=f"see 'swarmpy explain {service.name}'; the stable version keeps running",
                link=f"services/{service.id}",
                stack=stack,
                occurred_at=canary.ended_at,
            )


def rollback_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the failed updates that are rolled back. In a stack, the release fails instead."""
    for service in facts.state.services.rows.values():
        update = service.update
        if update is None or (update.completed_at and facts.now - update.completed_at > EVENT_LIFETIME):
            continue
        if status_text.update_reason(update.message) == "rolled-back" and not history.stack_of(service):
            problem = Problem(
                kind="update",
                subject=f"{service.id}/{update.started_at}",
                name=service.name,
                severity="warning",
                label="Update failed",
                detail=update.message,
                fix=f"see 'swarmpy service ps {service.name}'",
                link=f"services/{service.id}",
                occurred_at=update.started_at,
            )
            yield with_outage(facts.state, problem, [service])
