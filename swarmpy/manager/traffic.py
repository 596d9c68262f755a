"""Traffic sampling: reads the proxies' counters from all nodes on request, and returns their increase."""

import asyncio
from collections import deque
from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams.traffic import READ, Query, TaskTraffic, Totals, Traffic, Versions
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_each, poll_interval

MIN_PERIOD = 1.0
MAX_PERIOD = 30.0
"""`TrafficMeter` measures over at least MIN_PERIOD seconds, and at most this many."""


class TrafficSampler:
    """Samples for one caller. A node counts only if it answered the previous call too, so that every request
    in a sample was served between the two calls.
    """

    def __init__(self, open_stream: OpenStream, *, by_service: bool = True) -> None:
        self._open_stream = open_stream
        self._by_service = by_service
        self._previous: dict[str, Totals] = {}
        self._previous_at: float | None = None
        self._node_tasks: dict[str, dict[str, TaskTraffic]] = {}
        self.tasks: dict[str, TaskTraffic] = {}
        """The totals of the tasks that the last call named, with each node's last answer."""

    async def sample(self, state: ClusterState, tasks: Collection[str] = ()) -> Traffic:
        """Return what the nodes have served since the previous call. The first call returns no requests."""
        query = Query(tuple(sorted(tasks)), self._by_service)
        now = asyncio.get_running_loop().time()
        listed = state.services.rows.values() if self._by_service else ()
        routed = {service.name for service in listed if service.view.routes}
        has_routes = any(service.view.routes for service in state.services.rows.values())
        readings: dict[str, Totals] = {}

        async def read(node: Node) -> str:
            readings[node.id] = await call_node(self._open_stream, node, READ, query)
            return ""

        nodes = [node for node in state.nodes if has_routes and node.status.state is not NodeState.DOWN]
        missing = await ask_each(nodes, read)
        services: dict[str, Versions] = {}
        for node_id in sorted(readings.keys() & self._previous.keys()):
            before = self._previous[node_id].services
            for name, totals in readings[node_id].services.items():
                if name in routed and totals != (earlier := before.get(name, Versions())):
                    services[name] = services.get(name, Versions()) + totals.since(earlier)
        seconds = 0.0 if self._previous_at is None else now - self._previous_at
        self._previous = readings
        self._previous_at = now
        self._add_up_tasks(readings, tasks)
        return Traffic(services, missing, seconds)

    def _add_up_tasks(self, readings: dict[str, Totals], tasks: Collection[str]) -> None:
        self._node_tasks |= {node_id: totals.tasks for node_id, totals in readings.items()}
        self.tasks = dict.fromkeys(tasks, TaskTraffic())
        for node_id, counted in self._node_tasks.items():
            for key in counted.keys() & self.tasks.keys():
                self.tasks[key] += counted[key] if node_id in readings else replace(counted[key], waiting=0)


class TrafficMeter:
    """Recent traffic for any number of callers, who together cause one sample per `poll_interval` at most."""

    def __init__(self, open_stream: OpenStream) -> None:
        self._sampler = TrafficSampler(open_stream)
        self._lock = asyncio.Lock()
        self._samples = deque[Traffic]()
        self._sampled_at = -MAX_PERIOD

    async def recent(self, state: ClusterState) -> Traffic:
        """Return the traffic of the last MAX_PERIOD, or of as much of it as callers have been polling."""
        loop = asyncio.get_running_loop()
        async with self._lock:
            if not self._samples or loop.time() - self._sampled_at >= MAX_PERIOD:
                self._samples.clear()
                await self._sampler.sample(state)
                await asyncio.sleep(MIN_PERIOD)
            if not self._samples or loop.time() - self._sampled_at >= poll_interval(state, MIN_PERIOD):
                self._samples.append(await self._sampler.sample(state))
                self._sampled_at = loop.time()
            while len(self._samples) > 1 and sum(one.seconds for one in self._samples) > MAX_PERIOD:
                self._samples.popleft()
            return sum(self._samples, Traffic())
