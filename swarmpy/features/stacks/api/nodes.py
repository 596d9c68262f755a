"""A deployment's requests to nodes: the survey that the planner needs, and the creation of directories."""

from __future__ import annotations

import asyncio

from swarmpy.api.volumes import image_volumes
from swarmpy.features.stacks.plan.deploy import Stack, Survey
from swarmpy.features.stacks.plan.deploy.binds import paths_to_inspect
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Node
from swarmpy.model.streams.bind_sources import CREATE, INSPECT, Request, Source
from swarmpy.plan import levels
from swarmpy.plan.lookup.stacks import owned
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node, supports
from swarmpy.streams.fan_out import ask_each


async def survey(control: ControlPlane, state: ClusterState, stack: Stack, local_node: str) -> Survey:
    """Ask the nodes concurrently. A stack without bind mounts needs no request, unless it is recreated."""
    paths = paths_to_inspect(stack)
    sources = dict[str, dict[str, Source]]()

    async def inspect(node: Node) -> str:
        if not supports(node, INSPECT):
            return f"node {node.hostname} needs swarmpy {levels.VERSIONS[INSPECT.level]}"
        reply = await call_node(control.open_stream, node, INSPECT, Request(paths=paths))
        sources[node.id] = reply.sources
        return reply.problem and f"node {node.hostname}: {reply.problem}"

    services = owned(state, SERVICE, stack.name) if stack.recreate else ()
    tasks = [task for service in services for task in state.tasks_of(service.id) if task.status.container_id]
    problems, volumes = await asyncio.gather(
        ask_each(state.nodes if paths else (), inspect), image_volumes.collect(control, state, tasks)
    )
    return Survey(sources, problems, local_node, volumes.paths)


async def create_directory(control: ControlPlane, node_id: str, path: str) -> None:
    """Create a directory on a node. Raises ClusterError."""
    if (node := (await control.read_state()).nodes.get(node_id)) is None:
        raise FailedPrecondition(f"node {node_id} has left the cluster")

    async def create(target: Node) -> str:
        return (await call_node(control.open_stream, target, CREATE, Request(paths={path: False}))).problem

    if problems := await ask_each([node], create):
        raise FailedPrecondition(problems[node_id])
