"""The manager's end of the disk streams (model/streams/disks.py). What a node says is checked and bounded."""

from collections.abc import Collection
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from swarmpy.model.calls import Empty
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams import disks as m
from swarmpy.streams.calls import OpenStream, call_node, open_call
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH

STEP_TIMEOUT = 180.0
"""Seconds for each removal of a prune."""
KEYS_PER_MESSAGE = 500
MAX_REMOVALS = 20_000


@dataclass(slots=True)
class PruneReport:
    """What a node has removed so far. `summary` is set once it has finished."""

    removals: list[m.Removal] = field(default_factory=list)
    summary: m.PruneSummary | None = None


async def read_usage(open_stream: OpenStream, node: Node) -> m.NodeUsage:
    """Return what the node's host uses. Raises what `fan_out.ask_each` handles."""
    if node.status.state is not NodeState.READY:  # `node ls` must not wait for it
        raise Unavailable(f"node {node.hostname} is {node.status.state.api_name}")
    return await call_node(open_stream, node, m.USAGE, Empty())


async def prune(
    open_stream: OpenStream, node: Node, params: m.PruneParams, needed: Collection[str], report: PruneReport
) -> None:
    """Have the node remove its images except the `needed` ones. Raises what `fan_out.ask_each` handles."""
    keys = tuple(sorted(needed))
    async with open_call(open_stream, node, m.PRUNE, params) as stream:
        for start in range(0, len(keys), KEYS_PER_MESSAGE):
            await stream.send(msgspec.to_builtins(m.Needed(keys=keys[start : start + KEYS_PER_MESSAGE])))
        await stream.send(msgspec.to_builtins(m.Needed(last=True)))
        for _ in range(MAX_REMOVALS):
            stream.extend(STEP_TIMEOUT)
            event = await stream.reply()
            if (item := event.removal) is not None:
                name = item.name[:MAX_ERROR_LENGTH]
                error = item.error[:MAX_ERROR_LENGTH]
                report.removals.append(replace(item, name=name, error=error))
            if event.summary is not None:
                report.summary = event.summary
                return
    raise Unavailable(f"node {node.hostname} has more than {MAX_REMOVALS} things to remove: prune again")
