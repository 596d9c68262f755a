"""What the nodes are asked about a stack's routed services, and what they answer."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Service
from swarmpy.model.streams.traffic import TaskTraffic
from swarmpy.plan.orchestrator.probes import PROBED_TASKS, ProbeOrder, serving_tasks
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Query(ProbeOrder):
    """The probes for one service, and the IDs of the tasks to read the counters of."""

    counted: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of a `Query`. It lacks what no node has reported."""

    statuses: dict[str, int] = field(default_factory=dict)
    """The best HTTP status by route address, or 0 for no answer."""
    traffic: dict[tuple[str, str], TaskTraffic] = field(default_factory=dict)
    """By the IDs of the proxy's node and of the task."""


def query_for(state: ClusterState, service: Service, routes: Iterable[Route]) -> Query:
    """Return the query for the service's requests, and for the probes of `routes`."""
    return Query(
        tasks=tuple(serving_tasks(state, service)[:PROBED_TASKS]),
        routes=tuple(route.address for route in routes),
        counted=tuple(task.id for task in state.tasks_of(service.id) if not task.is_canary),
    )
