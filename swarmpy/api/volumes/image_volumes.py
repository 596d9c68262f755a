"""Asks the nodes which volumes their tasks got from their images (model/image_volumes.py)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from swarmpy.model.errors import ClusterError
from swarmpy.model.image_volumes import LIST, ImageVolumes, Reply, Request
from swarmpy.model.objects import Node, Task
from swarmpy.ports import ControlPlane, RemoteError
from swarmpy.state.snapshot import ClusterState

TIMEOUT = 15.0
"""Seconds for a node to open the stream and inspect the containers."""
MAX_PATHS, MAX_TEXT_LENGTH = 8, 500
"""What is kept of a node's reply: paths per task, and characters per path or error message."""


async def collect(control: ControlPlane, state: ClusterState, tasks: Iterable[Task]) -> ImageVolumes:
    """Send one request to each node of `tasks`, concurrently, and return what arrives in time."""
    by_node: dict[str, list[str]] = {}
    for task in tasks:
        by_node.setdefault(task.node_id, []).append(task.id)
    found = ImageVolumes({}, {})

    async def ask(node: Node) -> None:
        try:
            problem = await _ask(control, node, tuple(by_node[node.id]), found.paths)
        except ClusterError as error:
            problem = error.message
        except RemoteError as error:
            problem = f"node {node.hostname}: {error.message}"
        except TimeoutError:
            problem = f"node {node.hostname} did not answer in time"
        except msgspec.ValidationError as error:
            problem = f"node {node.hostname} sent a malformed reply: {error}"
        if problem:
            found.missing[node.id] = problem[:MAX_TEXT_LENGTH]

    await asyncio.gather(*(ask(state.nodes[key]) for key in by_node))
    return found


async def _ask(
    control: ControlPlane, node: Node, tasks: tuple[str, ...], paths: dict[str, tuple[str, ...]]
) -> str:
    """Add one node's answers to `paths`, and return the problem that it reports, if any."""
    params = msgspec.to_builtins(Request(tasks=tasks))
    async with asyncio.timeout(TIMEOUT), control.open_stream(node, LIST, params) as stream:
        reply = msgspec.convert(await stream.recv(), Reply)
    for task in reply.tasks.keys() & tasks:  # a node is believed only about its own tasks
        paths[task] = tuple(path[:MAX_TEXT_LENGTH] for path in reply.tasks[task][:MAX_PATHS])
    return reply.problem and f"node {node.hostname}: {reply.problem}"
