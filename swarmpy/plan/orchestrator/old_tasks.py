"""Probes a routed service's old tasks before an update. The update waits for this before it creates a task.

A site can break without a change, as through a plugin. An error that the site already gives is not held
against the new version. The result is stored on a task, because storing it on the service would change the
service's version, which clients must know to update it.
"""

from swarmpy.model.objects import Service, Task
from swarmpy.model.route_probes import SUCCEED, passes
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.stacks import judged_with
from swarmpy.plan.orchestrator.probes import PROBED_TASKS, ProbeOrder, proven_routes, serving_tasks
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED, UPDATING
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 15 * SECOND
"""The longest time for which an update waits for the probe."""


def awaited_probe(state: ClusterState, service: Service, started_at: int) -> ProbeOrder | None:
    """Return the probe that the service's update of `started_at` still waits for, if any."""
    tasks = list(state.tasks_of(service.id))
    if any(_is_of_update(task, started_at) for task in tasks):
        return None
    old = [task for task in serving_tasks(state, service) if _is_accepted(service, task)]
    passed = _passed_before_release(state, service)
    routes = [route.address for route in proven_routes(state, service) if route.address not in passed]
    return ProbeOrder(tuple(old[:PROBED_TASKS]), tuple(routes)) if old and routes else None


def _is_of_update(task: Task, started_at: int) -> bool:
    return task.created_at >= started_at or (task.last_probe is not None and task.last_probe.at >= started_at)


def _is_accepted(service: Service, task: Task) -> bool:
    """Return whether an old task's errors are also tolerated in the new version.

    The errors of a failed update's tasks are not.
    """
    if service.restart_version == service.spec_version:  # a restart keeps the earlier target of a rollback
        return task.spec_version != service.spec_version
    return task.spec_version == service.previous_spec_version


def _passed_before_release(state: ClusterState, service: Service) -> set[str]:
    """Return the routes that worked when the service's release began. It may have broken them since."""
    release = judged_with(state, service)
    baselines = release.route_check.baselines if release and release.route_check else ()
    return {
        probe.route
        for baseline in baselines
        if baseline.service == service.name
        for probe in baseline.probes
        if not probe.health or passes(probe.status, SUCCEED)
    }


def errors_before(state: ClusterState, service: Service) -> dict[str, int]:
    """Return the 4xx and 5xx statuses by route that the site gave before its update or rollback."""
    update = service.update
    if update is None or update.state not in (UPDATING, ROLLBACK_STARTED):
        return {}
    found = [task.last_probe for task in state.tasks_of(service.id) if task.last_probe]
    if update.state == UPDATING:
        found = [probe for probe in found if probe.at >= update.started_at]
    return dict(max(found, key=lambda probe: probe.at).errors) if found else {}
