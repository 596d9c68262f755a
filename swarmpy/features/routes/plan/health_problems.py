"""The problems of failing routes and ejected tasks."""

from collections.abc import Iterator
from dataclasses import replace

from swarmpy.model.objects import Ejection, RouteFailure, Service, Task
from swarmpy.model.route_probes import LOOP, LOOP_CURE
from swarmpy.model.specs import SECOND
from swarmpy.plan import pause
from swarmpy.plan.lookup import needs
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.probes import describe_status, looping_route
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState

DELAYS = {"error": 45 * SECOND, "unavailable": 2 * MINUTE, "requests": 2 * MINUTE, "busy": 5 * MINUTE}
"""By cause, how long an ejection must last before it is notified. A brief disturbance or a slow URL causes
shorter ejections.
"""
MAX_NAMED = 4
"""The most services whose logs the advice names."""


def health_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the failing routes and the ejected tasks."""
    for health in facts.state.route_health:
        if service := facts.state.services.get(health.id):
            yield from _problems(facts.now, facts.state, service)
    for service in facts.state.services.rows.values():
        route = looping_route(facts.state, service) if service.view.routes else None
        if route is not None:
            detail = describe_status(route, LOOP)
            problem = of_service("redirect-loop", service, "Endless redirects", detail, LOOP_CURE)
            yield replace(problem, severity="critical")


def health_notes(now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the service's failing routes and ejected tasks as notes for `explain`."""
    if service.id in state.route_health:
        for problem in _problems(now, state, service):
            yield f"{problem.kind} {problem.name}: {problem.label.lower()}: {problem.detail}"


def _problems(now: int, state: ClusterState, service: Service) -> Iterator[Problem]:
    health = state.route_health[service.id]
    for failure in health.failures:
        is_new = failure.probed and now < failure.since + MINUTE  # its backend may still be starting
        problem = Problem(
            kind="route",
            subject=failure.route,
            name=failure.route,
            severity="critical",
            label="Requests are failing",
            detail=failure.evidence,
            fix=_advice(state, service, failure),
            link=f"services/{service.id}",
            stack=stack_of(service),
            delay=MINUTE if is_new else 0,
        )
        if failure.cause == "limit":
            problem = replace(problem, kind="overload", label="Overloaded", severity="warning")
        elif failure.max_requests:
            problem = replace(problem, kind="overload", label="Overloaded")
        yield problem
    for ejection in health.ejections:
        if task := state.tasks.get(ejection.task):
            yield Problem(
                kind="replica",
                subject=f"{service.id}/{task.slot_key}",
                name=replica_on_node(state, task),
                severity="warning",
                label="Gets no requests",
                detail=f"{ejection.evidence}; {_outlook(state, task, ejection)}",
                fix=f"see 'swarmpy service logs {task.id}'",
                link=f"services/{service.id}",
                stack=stack_of(service),
                node_id=task.node_id,
                delay=DELAYS[ejection.cause],
            )


def _advice(state: ClusterState, service: Service, failure: RouteFailure) -> str:
    """Return the fix of a failing route. More replicas are advised only if the site is as fast as before."""
    if not failure.cause:
        return f"see 'swarmpy route logs' and 'swarmpy service logs {service.name}'"
    names = [one.name for one in (service, *needs.declared_behind(state, service))]
    logs = " and ".join(f"'swarmpy service logs {name}'" for name in names[:MAX_NAMED])
    limit = next((one.max_requests for one in service.view.routes if one.address == failure.route), 0)
    if failure.cause == "limit":
        return (
            f"if the site has slowed down, see {logs}; if it has more visitors, add replicas; "
            f"if its tasks are idle, raise max-requests={limit}, which also counts streams and long polls"
        )
    cure = "to serve more, add replicas, unless their database is the bottleneck"
    if failure.cause == "slowness":
        cure = f"the site has slowed down or stopped: look for the cause, such as a locked table, in {logs}"
    if not failure.max_requests:
        return cure
    restart = f"'swarmpy service restart {service.name}' to drop the backlog of visitors who have left"
    if 0 < limit <= failure.max_requests:
        return f"max-requests={limit} is set: run {restart}; {cure}"
    route = f"{failure.route},max-requests={failure.max_requests}"
    if "*" in route:  # the shell would expand it
        route = f'"{route}"'
    command = f"run 'swarmpy service update --route-add {route} {service.name}' to turn the excess away"
    return f"{command}; then run {restart}; {cure}"


def _outlook(state: ClusterState, task: Task, ejection: Ejection) -> str:
    if ejection.kept_because:
        return f"it is not replaced, because {ejection.kept_because}"
    if is_evicted(task):
        return "it is being replaced"
    if pause.is_paused(state):
        return "it is not replaced while repairs are paused"
    wait = "a minute" if ejection.cause == "error" else "5 minutes"
    return f"it will be replaced after {wait} or more, unless it recovers"
