"""`/swarmpy/v1/stats`: the live resource usage of running tasks on all nodes."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.model.errors import NotFound
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Task
from swarmpy.model.streams.usage import Sample
from swarmpy.plan.access.roles import READ
from swarmpy.plan.lookup import references, task_targets
from swarmpy.state.cluster_state import ClusterState


class StatsApi:
    """The handler for /swarmpy/v1/stats."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/stats", self.stats, READ)]

    async def stats(self, request: web.Request) -> web.Response:
        """Sample the running tasks of each ?service=, which may also name one task, or of all services."""
        names = request.query.getall("service", [])
        if "" in names:
            raise HttpError(400, "parameter service is empty: specify a service, or omit the parameter")
        control = self._context.control()
        state = await control.read_state()
        selected = {_select(state, name) for name in names}
        tasks = [
            task
            for service in state.services
            for task in state.tasks_of(service.id)
            if task.status.state is TaskState.RUNNING
            and (not selected or service.id in selected or task.id in selected)
        ]
        tasks.sort(key=lambda task: (task.service_name, task.slot, task.node_id, task.id))
        usage = await control.usage(state, tasks)
        now = render.timestamp(self._context.clock.now())
        return render.json_response(
            {
                "tasks": [
                    _render(task, state.nodes[task.node_id], usage.samples[task.id], now)
                    for task in tasks
                    if task.id in usage.samples
                ],
                "missing": [
                    {"node": key, "node_name": state.nodes[key].hostname, "error": error}
                    for key, error in sorted(usage.missing.items())
                ],
            }
        )


def _select(state: ClusterState, reference: str) -> str:
    """Return the ID of the service that `reference` names, or else of the task, as exec would find it."""
    with plain_errors():
        try:
            return references.service(state, reference).id
        except NotFound:
            return task_targets.resolve(state, reference).id


def _render(task: Task, node: Node, sample: Sample, now: str) -> render.Json:
    limits = task.view.resources.limits
    counters = sample.counters
    return {
        "task": task.id,
        "service": task.service_id,
        "service_name": task.service_name,
        "node": node.id,
        "node_name": node.hostname,
        "slot": task.slot,
        "time": now,
        "cpu_percent": round(sample.cores * 100, 2),
        "cpu_limit": limits.nano_cpus / 1e9 or None,
        "memory_bytes": counters.memory_bytes,
        "memory_limit_bytes": limits.memory_bytes or None,
        "network_rx_bytes": counters.network_rx_bytes,
        "network_tx_bytes": counters.network_tx_bytes,
        "pids": counters.pids,
    }
