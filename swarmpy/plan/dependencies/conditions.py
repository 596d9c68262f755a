"""Whether a dependency meets its condition and, if not, why a service is held."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from swarmpy.model.labels import cron, dependencies
from swarmpy.model.labels.dependencies import COMPLETED, HEALTHY, STARTED
from swarmpy.model.labels.lifecycle_hooks import POST_START
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.canary.status import needs_promotion
from swarmpy.plan.lookup import needs
from swarmpy.plan.lookup.namespaces import is_owner
from swarmpy.plan.orchestrator import progress
from swarmpy.plan.orchestrator.failures import find_failing
from swarmpy.plan.orchestrator.slots import is_dirty, service_slots
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.plan.volumes import conversions
from swarmpy.state.cluster_state import ClusterState

_GOALS = {STARTED: "to start", HEALTHY: "to be healthy", COMPLETED: "to complete"}

WaitState = Literal["waiting", "stalled", "blocked"]
_SEVERITY: tuple[WaitState, ...] = ("waiting", "stalled", "blocked")


@dataclass(frozen=True, slots=True)
class Wait:
    """Why a service is held. It is "stalled" while a dependency keeps failing or has no node, and "blocked"
    if only a user's change can release it.
    """

    state: WaitState
    reason: str
    since: int = 0
    """For a stall, the earliest time at which it can have begun."""


def conditions_of(service: Service) -> dict[str, str]:
    """Return the conditions in the service's latest spec, by lower-case service name."""
    return dependencies.from_labels(service.requested.view.labels)


def mismatch(spec: ServiceSpec, condition: str) -> str:
    """Return why a service with this spec can never meet the condition, or ""."""
    if spec.is_job and cron.LABEL in spec.labels:
        return "it is a scheduled job, which does not run when it is deployed; use a job without a schedule"
    if condition == COMPLETED and not spec.is_job:
        return "only a job completes; give it the mode replicated-job, or use another condition"
    if condition == HEALTHY and spec.is_job:
        return "it is a job, which does not keep running; use the condition completed"
    return ""


def describe(name: str, condition: str) -> str:
    """Return a phrase such as "db to be healthy"."""
    return f"{name} {_GOALS[condition]}"


def unmet(state: ClusterState, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the name and condition of each dependency that holds the service back.

    As in Compose, an optional dependency holds the service back only until that dependency has failed.
    """
    optional = service.requested.view.labels.get(dependencies.OPTIONAL_LABEL, "").split(",")
    for name, condition in _unmet(state, service):
        other = state.service_named(name)
        if name not in optional or _diagnose(state.at, state, service, other, condition).state == "waiting":
            yield name, condition


def _unmet(state: ClusterState, service: Service) -> Iterator[tuple[str, str]]:
    for name, declared in conditions_of(service).items():
        # The owner of shared namespaces need only have started, because its readiness may need the sharer.
        # The sharer's node waits for the owner's health check instead.
        condition = STARTED if is_owner(service, name) else declared
        other = state.service_named(name)
        if other is None or other.held or other.active_canary or _obstacle(service, other, condition):
            yield name, condition
        elif condition != STARTED or service.view.is_job or not _has_only_stopping_workers(state, other):
            count, total = _count(state, other, condition)
            settled = condition != HEALTHY or progress.compute_progress(state, other).converged
            if not (0 < total <= count and settled) or _is_about_to_stop(state, other):
                yield name, condition


def _has_only_stopping_workers(state: ClusterState, service: Service) -> bool:
    """Return whether all its old tasks are workers that take no new work, but may need minutes to exit."""
    live = [task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    if not live or service.view.routes:
        return False
    return all(needs.awaits_worker(state, task, needs.routed_in_front(state, service)) for task in live)


def _is_about_to_stop(state: ClusterState, service: Service) -> bool:
    """Return whether a required conversion of the service's volume is about to stop its tasks.

    A migration or an update that began now would lose its database halfway, when the conversion stops it.
    """
    conversion = conversions.of_service(state.at, state, service)
    return conversion is not None and conversion.required and not conversion.has_obstacle


def waits(now: int, state: ClusterState, service: Service) -> list[Wait]:
    """Explain each unmet condition of a held service, and then those of its held dependencies."""
    found: list[Wait] = []
    queue = [service]
    graph = {service.name.lower(): list[str]()}
    for current in queue:
        for name, condition in unmet(state, current):
            other = state.service_named(name)
            wait = _diagnose(now, state, current, other, condition)
            subject = "waiting" if current is service else f"{current.name} is waiting"
            goal = describe(other.name if other else name, condition)
            found.append(Wait(wait.state, f"{subject} for {goal}: {wait.reason}", wait.since))
            graph[current.name.lower()].append(name)
            if other is not None and other.held and name not in graph:
                graph[name] = []
                queue.append(other)
    if cycle := dependencies.find_cycle(graph):  # a rollback can restore one
        found.append(Wait("blocked", dependencies.cycle_message(cycle)))
    return found


def awaits_promotion(now: int, state: ClusterState, service: Service) -> bool:
    """Return whether the service's update is waiting for a user to promote its canary, or a dependency's
    canary.
    """
    queue = [service]
    for current in queue:
        if needs_promotion(now, current):
            return True
        if not current.held:
            continue
        others = (state.service_named(name) for name, _ in unmet(state, current))
        queue += [other for other in others if other is not None and other not in queue]
    return False


def summarize(found: list[Wait]) -> Wait:
    """Combine waits into one with the most severe state."""
    worst = max((wait.state for wait in found), key=_SEVERITY.index, default=_SEVERITY[0])
    worst_waits = [wait for wait in found if wait.state == worst]
    since = min((wait.since for wait in worst_waits), default=0)
    return Wait(worst, "; ".join(wait.reason for wait in worst_waits), since)


def _obstacle(service: Service, other: Service, condition: str) -> str:
    """Return what rules the condition out, whatever the tasks of `other` do, or ""."""
    if service.held is not None and other.rolled_back_at >= service.held.since:
        remedy = f"update {other.name} again, or update {service.name} to accept the old version"
        return f"it was rolled back; {remedy}"
    return mismatch(other.requested.view, condition) or (_pause(other) if condition == HEALTHY else "")


def _pause(service: Service) -> str:
    status = service.requested.update
    return (
        f"{status.message}; {_remedy(service)}"
        if status and status.state in PAUSED_STATES and not status.by_user
        else ""
    )


def _remedy(dependency: Service) -> str:
    return f"fix the cause, then update {dependency.name}"


def _count(state: ClusterState, service: Service, condition: str) -> tuple[int, int]:
    """Return how many slots meet the condition with the current spec, and how many must."""
    counts = progress.compute_progress(state, service)
    if condition == COMPLETED:
        return counts.completed, counts.total
    if condition == HEALTHY:
        unhealthy = sum(map(_runs_without_health, state.tasks_of(service.id)))
        return max(0, counts.current - unhealthy), counts.total
    started = {
        task.slot_key
        for task in state.tasks_of(service.id)
        if task.desired == TaskState.RUNNING
        and not task.is_canary
        and _has_started(task)
        and not is_dirty(service, task, state.nodes.get(task.node_id))
    }
    total = min(counts.total, 1) if service.view.is_job else counts.total
    return len(started) + progress.count_finished_slots(state, service), total


def _runs_without_health(task: Task) -> bool:
    """Return whether a task runs although its health check fails or has not passed yet.

    A task that started while its image's check was ignored may never have passed that check.
    """
    status = task.status
    is_running = task.desired is status.state is TaskState.RUNNING
    return is_running and (status.unhealthy or status.image_check in ("pending", "failing"))


def _has_started(task: Task) -> bool:
    """Return whether the task counts as started. As in Compose, its `post_start` hooks must have run."""
    if task.status.state is TaskState.STARTING:
        return POST_START not in task.view.container.labels
    return task.status.state is TaskState.RUNNING


def _diagnose(now: int, state: ClusterState, service: Service, other: Service | None, condition: str) -> Wait:
    if other is None:
        return Wait("blocked", "there is no such service; create it, or remove the dependency")
    if obstacle := _obstacle(service, other, condition):
        return Wait("blocked", obstacle)
    if other.held:
        return Wait("waiting", "it waits for its own dependencies")
    if other.active_canary:
        return Wait("waiting", "its canary has not been promoted")
    if other.update is not None and other.update.by_user:
        return Wait("waiting", other.update.message)
    if pause := _pause(other):
        return Wait("blocked", pause)
    conversion = conversions.of_service(now, state, other)
    if conversion is not None and (not conversion.stalled or _is_about_to_stop(state, other)):
        return Wait("stalled" if conversion.stalled else "waiting", conversion.summary)
    return _diagnose_tasks(now, state, other, condition)


def _diagnose_tasks(now: int, state: ClusterState, service: Service, condition: str) -> Wait:
    count, total = _count(state, service, condition)
    if not total:
        return Wait(
            "blocked", "it has no replicas or no eligible node; change that, or remove the dependency"
        )
    failing = find_failing(now, state, service, service_slots(state, service))
    exited = condition == HEALTHY and progress.count_finished_slots(state, service)
    if exited or progress.has_exhausted_restarts(state, service):
        cause = failing.summary if failing else "a task ended"
        return Wait(
            "blocked", f"{cause}, and its restart policy allows no further attempt; {_remedy(service)}"
        )
    text = f"{count}/{total} {condition}"
    if failing is not None:
        # The task history may lack the first failure. A held service was last updated at its release.
        state_name: WaitState = "stalled" if failing.looping else "waiting"
        return Wait(state_name, f"{text}, {failing.summary}", service.updated_at)
    if unplaced := progress.find_unplaced(state, service):
        return Wait("stalled", f"{text}, {unplaced.error}", unplaced.since)
    for task in state.tasks_of(service.id):
        if task.status.state == TaskState.PENDING and task.desired <= TaskState.RUNNING and task.status.err:
            return Wait("waiting", f"{text}, {task.status.err}")
    return Wait("waiting", text if count < total else f"{text}, but its update has not finished")
