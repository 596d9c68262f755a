"""Asks the nodes which volumes their tasks got from their images (model/streams/image_volumes.py)."""

from collections.abc import Iterable

from swarmpy.model.objects import Node, Task
from swarmpy.model.streams.image_volumes import LIST, ImageVolumes, Request
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_nodes

MAX_PATHS, MAX_TEXT_LENGTH = 8, 500
"""What is kept of a node's reply: paths per task, and characters per path."""


async def collect(control: ControlPlane, state: ClusterState, tasks: Iterable[Task]) -> ImageVolumes:
    """Send one request to each node of `tasks`, concurrently, and return what arrives in time."""
    paths: dict[str, tuple[str, ...]] = {}
    missing = await ask_nodes(state, tasks, lambda node, ids: _ask(control, node, ids, paths))
    return ImageVolumes(paths, missing)


async def _ask(
    control: ControlPlane, node: Node, tasks: tuple[str, ...], paths: dict[str, tuple[str, ...]]
) -> str:
    """Add one node's answers to `paths`, and return the problem that it reports, if any."""
    reply = await call_node(control.open_stream, node, LIST, Request(tasks=tasks))
    for task in reply.tasks.keys() & tasks:  # a node is believed only about its own tasks
        paths[task] = tuple(path[:MAX_TEXT_LENGTH] for path in reply.tasks[task][:MAX_PATHS])
    return reply.problem and f"node {node.hostname}: {reply.problem}"
