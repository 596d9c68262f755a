"""Concurrent requests to several nodes, where one node's failure does not fail the others."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

import msgspec

from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Node, Task
from swarmpy.ports import RemoteError
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.lateness import slowdown

MAX_ERROR_LENGTH = 500
"""Characters of a node's error message that are kept."""

POLLED_NODES_PER_SECOND = 10
"""Each request costs both ends a TLS handshake."""
MAX_POLL_INTERVAL = 25.0
"""Seconds."""

Ask = Callable[[Node, tuple[str, ...]], Awaitable[str]]
"""Asks a node about its tasks, given by ID, and returns the problem that it reports, or ""."""


def poll_interval(state: ClusterState, minimum: float = 1.0) -> float:
    """Return the seconds to wait before asking all nodes again."""
    return max(minimum, min(slowdown() * len(state.nodes) / POLLED_NODES_PER_SECOND, MAX_POLL_INTERVAL))


async def ask_nodes(state: ClusterState, tasks: Iterable[Task], ask: Ask) -> dict[str, str]:
    """Call `ask` once for each node of `tasks`, and return the problems by node ID."""
    by_node: dict[str, list[str]] = {}
    for task in tasks:
        by_node.setdefault(task.node_id, []).append(task.id)
    nodes = (node for key in by_node if (node := state.nodes.get(key)))
    return await ask_each(nodes, lambda node: ask(node, tuple(by_node[node.id])))


async def ask_each(nodes: Iterable[Node], ask: Callable[[Node], Awaitable[str]]) -> dict[str, str]:
    """Call `ask`, which returns a problem or "", for each node. Return the problems by node ID."""
    problems: dict[str, str] = {}

    async def ask_one(node: Node) -> None:
        try:
            problem = await ask(node)
        except ClusterError as error:
            problem = error.message
        except RemoteError as error:
            problem = f"node {node.hostname}: {error.message}"
        except TimeoutError:
            problem = f"node {node.hostname} did not answer in time"
        except msgspec.ValidationError as error:
            problem = f"node {node.hostname} sent a malformed reply: {error}"
        if problem:
            problems[node.id] = problem[:MAX_ERROR_LENGTH]

    await asyncio.gather(*map(ask_one, nodes))
    return problems
