"""The stream handler that reads the usage counters of this node's tasks (model/streams/usage.py)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from swarmpy.model.streams.usage import READ, Counters, UsageReply, UsageRequest
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Body, Channel, Engine, EngineError, StreamHandler

READ_TIMEOUT = 3.0
"""Seconds for reading all containers. Older Engines answer at the next tick of a one-second timer."""
MAX_READS = 128
"""Maximum concurrent requests to the Engine."""


class UsageStreams:
    """Serves the usage streams of one node. `container_of` finds a task's container."""

    def __init__(self, engine: Engine, container_of: Callable[[str], Container | None]) -> None:
        self._engine, self._container_of = engine, container_of
        self._reads = asyncio.Semaphore(MAX_READS)

    def handlers(self) -> dict[str, StreamHandler]:
        """Return the handlers by stream kind."""
        return {READ: self._serve}

    async def _serve(self, channel: Channel, body: Body) -> None:
        while True:  # until the manager closes the stream
            reply = await self._read(msgspec.convert(body, UsageRequest).tasks)
            await channel.send(msgspec.to_builtins(reply))
            body = await channel.recv()

    async def _read(self, tasks: tuple[str, ...]) -> UsageReply:
        found: dict[str, Counters] = {}
        problems: list[str] = []

        async def read(task: str) -> None:
            try:
                async with self._reads:
                    if (container := self._container_of(task)) is None:
                        await self._engine.version()  # report an outage, during which no container is known
                    elif counters := await self._engine.usage(container.id):
                        found[task] = counters
            except EngineError as error:
                problems.append(str(error))

        try:
            async with asyncio.timeout(READ_TIMEOUT):
                await asyncio.gather(*map(read, tasks))
        except TimeoutError:
            problems.append(f"its Engine did not report every container within {READ_TIMEOUT:g} s")
        return UsageReply(tasks=found, problem=problems[0] if problems else "")
