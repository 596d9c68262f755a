"""A deployment's requests to nodes: about bind sources, and about the logs of its failed tasks."""

from __future__ import annotations

from swarmpy.features.stacks.plan.deploy import Stack, Survey
from swarmpy.features.stacks.plan.deploy.binds import paths_to_inspect
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.model.streams import failure_logs
from swarmpy.model.streams.bind_sources import CREATE, INSPECT, Request, Source
from swarmpy.plan import levels
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node, supports
from swarmpy.streams.fan_out import ask_each


async def inspect_sources(open_stream: OpenStream, state: ClusterState, stack: Stack) -> Survey:
    """Ask the nodes concurrently. A stack without bind mounts needs no request."""
    paths = paths_to_inspect(stack)
    sources = dict[str, dict[str, Source]]()

    async def inspect(node: Node) -> str:
        if not supports(node, INSPECT):
            return f"node {node.hostname} needs swarmpy {levels.VERSIONS[INSPECT.level]}"
        reply = await call_node(open_stream, node, INSPECT, Request(paths=paths))
        sources[node.id] = reply.sources
        return reply.problem and f"node {node.hostname}: {reply.problem}"

    return Survey(sources, await ask_each(state.nodes if paths else (), inspect))


async def create_directory(open_stream: OpenStream, state: ClusterState, node_id: str, path: str) -> None:
    """Create a directory on a node. Raises ClusterError."""
    if (node := state.nodes.get(node_id)) is None:
        raise FailedPrecondition(f"node {node_id} has left the cluster")

    async def create(target: Node) -> str:
        return (await call_node(open_stream, target, CREATE, Request(paths={path: False}))).problem

    if problems := await ask_each([node], create):
        raise FailedPrecondition(problems[node_id])


def _log_keepers(state: ClusterState) -> list[Node]:
    managers = (node for node in state.nodes if node.role is Role.MANAGER)
    return [
        one for one in managers if one.status.state is NodeState.READY and supports(one, failure_logs.KEEP)
    ]


async def keep_logs(
    open_stream: OpenStream, state: ClusterState, logs: failure_logs.FailureLogs
) -> dict[str, str]:
    """Store a failed release's logs on every manager, and return the problems by node ID."""

    async def keep(node: Node) -> str:
        await call_node(open_stream, node, failure_logs.KEEP, logs)
        return ""

    return await ask_each(_log_keepers(state), keep)


async def read_logs(
    open_stream: OpenStream, state: ClusterState, release_id: str
) -> list[failure_logs.TaskLog]:
    """Return a failed release's logs from any manager. Raises Unavailable if that is in doubt."""
    found: dict[str, failure_logs.TaskLog] = {}

    async def read(node: Node) -> str:
        reply = await call_node(
            open_stream, node, failure_logs.READ, failure_logs.Request(release=release_id)
        )
        found.update((log.service, log) for log in reply.tasks)
        return ""

    problems = await ask_each(_log_keepers(state), read)
    if problems and not found:
        raise Unavailable(min(problems.values()))
    return list(found.values())
