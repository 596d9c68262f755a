"""Which answer to its readiness probe a routed task must give, going by what earlier tasks answered.

A task must pass the probe only if its spec is new and the last version that served passed it, whatever failed
in between. So a service that always answers with a server error still deploys, and any service returns after
a reboot, even before its database does. A site that has broken since it passed can be changed too; see
`old_tasks`.
"""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.route_probes import ANSWER, AS_BEFORE, OPTIONAL, PASS, PREFER_PASS, SUCCEED, passes
from swarmpy.model.specs import endpoint_view, service_view
from swarmpy.plan.orchestrator.old_tasks import errors_before
from swarmpy.plan.orchestrator.probe_history import has_run, last_to_pass
from swarmpy.plan.orchestrator.probes import distinct_requests
from swarmpy.plan.orchestrator.update_failures import PAUSED, ROLLBACK_PAUSED, UPDATING, is_updating
from swarmpy.state.cluster_state import ClusterState


def expected_answers(state: ClusterState, service: Service, task: Task) -> tuple[tuple[str, str], ...]:
    """Return `AssignedTask.expected_answers` for a routed task that is not running yet."""
    earlier = [
        other
        for other in state.tasks_of(service.id)
        if has_run(other) and endpoint_view(other.endpoint).routed
    ]
    predecessors = _predecessors(service, task, earlier)
    spec = service.requested.view if task.is_canary else service.view
    routes = distinct_requests(spec.routes)
    demands = {route.address: _demand(route.address, earlier, predecessors) for route in routes}
    errors = {} if task.is_canary else errors_before(state, service)
    for route in routes:
        if route.address in errors:
            if not passes(errors[route.address]):
                demands[route.address] = AS_BEFORE
        elif route.health and _must_succeed(route.address, service, task, earlier):
            demands[route.address] = SUCCEED
    return tuple(demands.items())


def _must_succeed(route: str, service: Service, task: Task, earlier: list[Task]) -> bool:
    """Return whether the task has a new spec, and the last version answered a health path with 2xx or 3xx.

    This also holds in a paused update. Otherwise a restarted task of the failed version would run, and lower
    the requirement for the next version.
    """
    is_unfinished = service.update is not None and service.update.state in (UPDATING, PAUSED)
    if not task.is_canary and not (is_unfinished and task.spec_version == service.spec_version):
        return False
    before = service.view if task.is_canary else service_view(service.previous_spec or "{}")
    if not any(one.health and one.address == route for one in before.routes):
        return False
    last = last_to_pass(route, [other for other in earlier if other.spec_version != task.spec_version])
    return last is not None and passes(dict(last.status.answers)[route], SUCCEED)


def _demand(route: str, earlier: list[Task], predecessors: list[Task]) -> str:
    running = [task for task in predecessors if task.status.state is TaskState.RUNNING]
    if _has_passed(route, running) or last_to_pass(route, predecessors):
        return PASS
    if _has_passed(route, earlier):
        return PREFER_PASS
    # Tasks that ran without a probe, as with a health check, do not show that the service can answer.
    return ANSWER if not earlier or any(task.status.answers for task in earlier) else OPTIONAL


def _has_passed(route: str, tasks: list[Task]) -> bool:
    return any(passes(dict(task.status.answers).get(route, 0)) for task in tasks)


def _predecessors(service: Service, task: Task, earlier: list[Task]) -> list[Task]:
    """Return the tasks of the versions that `task` is to take over from, or none if its spec is not new."""
    others = [other for other in earlier if other.spec_version != task.spec_version and not other.is_canary]
    running = [other for other in others if other.status.state is TaskState.RUNNING]
    is_current = task.spec_version == service.spec_version
    if task.is_canary or (is_current and is_updating(service)):
        return others
    # Once an update has failed and nothing else serves, the new version's other pages are better than none.
    is_paused = service.update is not None and service.update.state in (PAUSED, ROLLBACK_PAUSED)
    return running if is_current and is_paused else []
