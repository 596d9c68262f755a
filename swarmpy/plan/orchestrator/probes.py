"""Which routes the leader probes on running tasks, and what is known of a site that already fails."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.labels.routes import Route
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_PROBES
from swarmpy.model.objects import RouteFailure, RouteHealth, Service, Task
from swarmpy.model.route_probes import LOOP, describe, is_turned_off, passes, probe_path
from swarmpy.model.routes import by_backend
from swarmpy.plan.orchestrator.probe_history import last_to_pass
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

PROBED_TASKS = 2
"""How many tasks are probed.

The better answer counts, so that one failing replica does not stand for the site.
"""
MAX_PROVEN_ROUTES = 100
"""The most routes that are probed at once.

If there are more, the first route of each backend stands for the others.
"""


@dataclass(frozen=True, slots=True)
class ProbeOrder:
    """The addresses of the routes to probe, and the tasks to probe them on."""

    tasks: tuple[Task, ...]
    routes: tuple[str, ...]


def serving_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the service's running tasks without a canary's, newest first."""
    stable = (task for task in state.tasks_of(service.id) if not task.is_canary)
    running = (task for task in stable if task.desired is task.status.state is TaskState.RUNNING)
    return sorted(running, key=lambda task: (task.created_at, task.id), reverse=True)


def probed_routes(service: Service) -> list[Route]:
    """Return a route for each port and path, or none if the service's label turns probes off."""
    if is_turned_off(service.view.labels):
        return []
    return distinct_requests(service.view.routes)[:MAX_PROBES]


def distinct_requests(routes: Iterable[Route]) -> list[Route]:
    """Return the first route for each port and path. Only those can get a task's readiness probe."""
    distinct: dict[tuple[int, str], Route] = {}
    for route in sorted(routes, key=lambda one: not one.health):
        if route.needs_tasks:
            distinct.setdefault((route.port, probe_path(route)), route)
    return list(distinct.values())


def proven_routes(state: ClusterState, service: Service) -> list[Route]:
    """Return the routes whose probe has passed before, so that its failure means that the site is broken."""
    tasks = list(state.tasks_of(service.id))
    probed = [route for route in probed_routes(service) if last_to_pass(route.address, tasks)]
    requests = {(route.port, probe_path(route)) for route in probed}
    served = (route for route in service.view.routes if route.needs_tasks)
    proven = [route for route in served if (route.port, probe_path(route)) in requests]
    if len(proven) <= MAX_PROVEN_ROUTES:
        return proven
    first = [*probed, *(group[0] for group in by_backend(proven))]
    return list(dict.fromkeys(first))[:MAX_PROVEN_ROUTES]


def best_status(statuses: Iterable[int]) -> int:
    """Return the lowest HTTP status, or 0 if nothing answered."""
    return min(filter(None, statuses), default=0)


def describe_status(route: Route, status: int) -> str:
    """Return, for example, "GET shop.test/ got status 500"."""
    return f"GET {route.host}{probe_path(route)} {describe(status)}"


def looping_route(state: ClusterState, service: Service, since: int = 0) -> Route | None:
    """Return a route for which every running task created since `since` has only answered with a redirect to
    itself.
    """

    def statuses(route: Route) -> Iterator[int]:
        for task in state.tasks_of(service.id):
            if task.desired is task.status.state is TaskState.RUNNING and task.created_at >= since:
                yield dict(task.status.answers).get(route.address, 0)

    for route in probed_routes(service):
        if next(statuses(route), 0) == LOOP and set(statuses(route)) == {LOOP}:
            return route
    return None


def describe_failure(routes: Iterable[Route], statuses: Mapping[str, int]) -> str:
    """Return a sentence for a site that a change has not repaired, or "" if these probes have passed."""
    for route in routes:
        if route.address in statuses and not passes(statuses[route.address]):
            return f"the site still fails: {describe_status(route, statuses[route.address])}"
    return ""


def task_answers(state: ClusterState, service: Service) -> dict[str, int]:
    """Return the best status that a running task has given, for each route whose probe has passed before."""
    routes = proven_routes(state, service)
    if not routes:
        return {}
    answers = [dict(task.status.answers) for task in serving_tasks(state, service)]
    best = {route.address: best_status(one.get(route.address, 0) for one in answers) for route in routes}
    return {address: status for address, status in best.items() if status}


def record_failures(
    now: int, state: ClusterState, service: Service, statuses: Mapping[str, int]
) -> list[Change]:
    """Store the routes that fail their probe at the end of a change.

    That makes each a problem, and has the leader probe it until there is evidence that it works.
    """
    routes = [
        one for one in service.view.routes if one.address in statuses and not passes(statuses[one.address])
    ]
    if not routes:
        return []
    stored = state.route_health.get(service.id) or RouteHealth(id=service.id)
    failures = {one.route: one for one in stored.failures}
    for route in routes:
        evidence = f"{describe_status(route, statuses[route.address])} after the last change"
        failure = failures.get(route.address) or RouteFailure(
            route=route.address, since=now, evidence=evidence
        )
        failures[route.address] = replace(failure, probed=True)
    health = replace(stored, failures=tuple(failures.values()))
    return [] if health == stored else [Put(health, "its site still fails")]


def recorded_failures(state: ClusterState, service: Service) -> set[str]:
    """Return the addresses of the service's routes that are stored as failing their probe."""
    health = state.route_health.get(service.id)
    return {one.route for one in health.failures if one.probed} if health else set()
