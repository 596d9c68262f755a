"""What the nodes are asked about a stack's routed services, and what they answer."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from swarmpy.model.labels.routes import Route
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_PROBES
from swarmpy.model.objects import Service, Task
from swarmpy.model.streams.traffic import TaskTraffic
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.agent.tasks.answers import probe_path
from swarmpy.state.cluster_state import ClusterState

PROBED_TASKS = 2
"""The better answer counts, so that one failing replica fails no release."""


@dataclass(frozen=True, slots=True)
class Query:
    """The tasks of one service to read the counters of, and the routes to probe on some of them."""

    counted: tuple[str, ...]
    probed: tuple[Task, ...]
    routes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of a `Query`. It lacks what no node has reported."""

    statuses: dict[str, int] = field(default_factory=dict)
    """The best HTTP status by route address, or 0 for no answer."""
    traffic: dict[tuple[str, str], TaskTraffic] = field(default_factory=dict)
    """By the IDs of the proxy's node and of the task."""

    def add_statuses(self, statuses: Mapping[str, int]) -> None:
        """Take in one task's answers."""
        for route, status in statuses.items():
            self.statuses[route] = min(filter(None, (status, self.statuses.get(route))), default=0)


def serving_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the service's running tasks without a canary's, newest first."""
    stable = (task for task in state.tasks_of(service.id) if not task.is_canary)
    running = (task for task in stable if task.desired is task.status.state is TaskState.RUNNING)
    return sorted(running, key=lambda task: (task.created_at, task.id), reverse=True)


def probed_routes(service: Service) -> list[Route]:
    """Return a route for each port and path, or none if the service's label turns probes off."""
    if not readiness.wait_timeout(service.view.labels, routed=True):
        return []
    distinct: dict[tuple[int, str], Route] = {}
    for route in sorted(service.view.routes, key=lambda one: not one.health):
        if route.needs_tasks:
            distinct.setdefault((route.port, probe_path(route)), route)
    return list(distinct.values())[:MAX_PROBES]


def query_for(state: ClusterState, service: Service, routes: Iterable[Route]) -> Query:
    """Return the query for the service's requests, and for the probes of `routes`."""
    return Query(
        counted=tuple(task.id for task in state.tasks_of(service.id) if not task.is_canary),
        probed=tuple(serving_tasks(state, service)[:PROBED_TASKS]),
        routes=tuple(route.address for route in routes),
    )
