"""Which services do work that runs once, such as a migration, so that a rollback must not repeat it.

A job says so in its spec. `restart: "no"` does not, because servers have it too and must be rolled back. Such
a service counts if it ran to completion. Releases record that, since they outlast tasks.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan.diagnostics import earlier_failures
from swarmpy.plan.orchestrator import completion, failures
from swarmpy.plan.orchestrator.progress import count_finished_slots
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.data import is_unscheduled_job
from swarmpy.state.cluster_state import ClusterState


def _may_finish(spec: ServiceSpec) -> bool:
    stays_down = spec.task_template.restart_policy.condition in ("none", "on-failure")
    return (stays_down or completion.is_undecided(spec)) and not spec.is_job and not spec.routes


def runs_once(state: ClusterState, release: Release, spec: ServiceSpec) -> bool:
    """Return whether `spec`, a service as `release` had it, does its work and exits."""
    if not _may_finish(spec):
        return is_unscheduled_job(spec)
    if spec.name in (release.finished or ()):
        return True
    service = state.service_named(spec.name)
    if service is None:
        return False
    tasks = [task for task in state.tasks_of(service.id) if task.status.state != TaskState.FAILED]
    evidence = [task for task in tasks if task.view.container == spec.task_template.container]
    if not evidence and release.finished is None:
        evidence = tasks
    newest = max(evidence, key=lambda task: task.created_at, default=None)
    return (
        newest is not None and newest.status.state == TaskState.COMPLETE and not failures.is_failure(newest)
    )


def finished_services(state: ClusterState, latest: Release) -> tuple[str, ...] | None:
    """Return `Release.finished` for a stack's latest release. A migration that has failed remains one."""
    services = filter(None, map(state.service_named, sorted(history.specs_of(state, latest))))
    candidates = [service for service in services if _may_finish(service.view)]
    if not candidates:
        return None
    known = {name for item in history.releases_of(state, latest.stack) for name in item.finished or ()}
    found = []
    for service in candidates:
        is_running = any(task.status.state == TaskState.RUNNING for task in state.tasks_of(service.id))
        if not is_running and (service.name in known or count_finished_slots(state, service)):
            found.append(service.name)
    return tuple(found)


def left_failing(now: int, state: ClusterState, release: Release) -> list[tuple[str, int]]:
    """Return a rollback's entries of `Release.already_failing` for the migrations that it does not repair."""
    releases = history.releases_of(state, release.stack)
    target = next((item for item in releases if item.number == release.restores), None)
    if target is None:
        return []
    kept = history.specs_of(state, target)
    return [
        (name, healthy)
        for name, healthy in earlier_failures.survey(now, state, replace(release, restores=0))
        if name in kept and runs_once(state, target, service_view(specs.text_of(kept[name])))
    ]
