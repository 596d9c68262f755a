"""The manager's end of the disk streams (model/streams/disks.py). What a node says is checked and bounded."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams import disks as m
from swarmpy.plan import features
from swarmpy.ports import Body, Stream
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH

USAGE_TIMEOUT = 2.0
OPEN_TIMEOUT, STEP_TIMEOUT = 10.0, 180.0
"""Seconds for a node to begin a prune, and for each of its removals."""
KEYS_PER_MESSAGE = 500
MAX_REMOVALS = 20_000

OpenStream = Callable[[Node, str, Body], AbstractAsyncContextManager[Stream]]


@dataclass(slots=True)
class PruneReport:
    """What a node has removed so far. `summary` is set once it has finished."""

    removals: list[m.Removal] = field(default_factory=list)
    summary: m.PruneSummary | None = None


def _require_support(node: Node) -> None:
    if features.node_level(node.description) < features.DISKS.level:
        version = features.VERSIONS[features.DISKS.level]
        raise FailedPrecondition(f"node {node.hostname} runs a swarmpy older than {version}: upgrade it")


async def read_usage(open_stream: OpenStream, node: Node) -> m.NodeUsage:
    """Return what the node's host uses. Raises what `fan_out.ask_each` handles."""
    _require_support(node)
    if node.status.state is not NodeState.READY:  # `node ls` must not wait for it
        raise Unavailable(f"node {node.hostname} is {node.status.state.api_name}")
    async with asyncio.timeout(USAGE_TIMEOUT), open_stream(node, m.USAGE, {}) as stream:
        return msgspec.convert(await stream.recv(), m.NodeUsage)


async def prune(
    open_stream: OpenStream, node: Node, params: m.PruneParams, needed: Collection[str], report: PruneReport
) -> None:
    """Have the node remove its images except the `needed` ones. Raises what `fan_out.ask_each` handles."""
    _require_support(node)
    keys, loop = tuple(sorted(needed)), asyncio.get_running_loop()
    async with (
        asyncio.timeout(OPEN_TIMEOUT) as deadline,
        open_stream(node, m.PRUNE, msgspec.to_builtins(params)) as stream,
    ):
        for start in range(0, len(keys), KEYS_PER_MESSAGE):
            await stream.send(msgspec.to_builtins(m.Needed(keys=keys[start : start + KEYS_PER_MESSAGE])))
        await stream.send(msgspec.to_builtins(m.Needed(last=True)))
        for _ in range(MAX_REMOVALS):
            deadline.reschedule(loop.time() + STEP_TIMEOUT)
            event = msgspec.convert(await stream.recv(), m.PruneEvent)
            if (item := event.removal) is not None:
                name, error = item.name[:MAX_ERROR_LENGTH], item.error[:MAX_ERROR_LENGTH]
                report.removals.append(replace(item, name=name, error=error))
            if event.summary is not None:
                report.summary = event.summary
                return
    raise Unavailable(f"node {node.hostname} has more than {MAX_REMOVALS} things to remove: prune again")
