"""Which answer to its readiness probe a routed task must give, going by what earlier tasks answered.

Only a changed spec must pass, and only if the last version that served did, whatever failed in between. So a
service that always answers with a server error still deploys, and any service returns after a reboot, even
before its database does.
"""

from __future__ import annotations

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.route_probes import ANSWER, OPTIONAL, PASS, PREFER_PASS, passes
from swarmpy.model.specs import endpoint_view
from swarmpy.plan.orchestrator.probe_history import has_run, last_to_pass
from swarmpy.plan.orchestrator.update_failures import PAUSED, ROLLBACK_PAUSED, is_updating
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
    return tuple((route.address, _demand(route.address, earlier, predecessors)) for route in spec.routes)


def _demand(route: str, earlier: list[Task], predecessors: list[Task]) -> str:
    running = [task for task in predecessors if task.status.state is TaskState.RUNNING]
    if _has_passed(route, running) or last_to_pass(route, predecessors):
        return PASS
    if _has_passed(route, earlier):
        return PREFER_PASS
    # Before 0.4.0, a task could run without ever answering.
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
