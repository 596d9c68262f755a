"""The services that were failing before a release. They count against it only if it changes or harms them.

They are recorded when it begins, because a crash loop soon pushes the evidence out of the task history.
"""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, Service
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.orchestrator.failures import find_failing
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.orchestrator.update_failures import PAUSED, ROLLBACK_PAUSED
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def survey(now: int, state: ClusterState, release: Release) -> tuple[tuple[str, int], ...]:
    """Return `Release.already_failing` for a release that is about to begin."""
    services = (one for one in state.services if history.stack_of(one) == release.stack)
    failing = (one for one in services if not one.view.is_job and _is_failing(now, state, one))
    unrelated = (one for one in failing if not _is_to_repair(state, release, one.name))
    return tuple(sorted((one.name, _healthy_slots(now, state, one)) for one in unrelated))


def unrelated_services(release: Release) -> dict[str, int]:
    """Return the services that were already failing and that the release does not change.

    A deployment that changes nothing has none, because it asks about the whole stack.
    """
    if not release.changed and not release.restores:
        return {}
    return {name: healthy for name, healthy in release.already_failing if name not in release.changed}


def is_excused(now: int, state: ClusterState, release: Release, service: Service) -> bool:
    """Return whether the service was failing before the release, and is neither changed nor worse."""
    before = unrelated_services(release).get(service.name)
    return before is not None and _healthy_slots(now, state, service) >= before


def _is_failing(now: int, state: ClusterState, service: Service) -> bool:
    """Return whether the service is blocked, keeps crashing, cannot be scheduled or has a stuck update.

    Merely starting or updating does not count, and neither does being up again after one crash.
    """
    if wait := hold_status(now, state, service):
        return wait.state in ("blocked", "stalled")
    if failing := find_failing(now, state, service, service_slots(state, service)):
        return failing.looping or not compute_progress(state, service).converged
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    if any(
        task.status.unhealthy or (task.status.state is TaskState.PENDING and task.status.err) for task in live
    ):
        return True
    update = service.update
    is_stuck = update is not None and update.state in (PAUSED, ROLLBACK_PAUSED) and not update.by_user
    return is_stuck and not compute_progress(state, service).converged


def _is_to_repair(state: ClusterState, release: Release, name: str) -> bool:
    """Return whether `release` is a rollback, and the service may be failing because of what that undoes."""
    if not release.restores:
        return False
    undone = [one for one in history.releases_of(state, release.stack) if one.number > release.restores]
    if not undone or name not in dict(undone[0].already_failing):
        return True
    return any(name in one.changed for one in undone)


def _healthy_slots(now: int, state: ClusterState, service: Service) -> int:
    return sum(
        any(task.status.state is TaskState.RUNNING for task in slot.live)
        and find_failing(now, state, service, [slot]) is None
        for slot in service_slots(state, service)
    )
