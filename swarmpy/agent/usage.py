"""The stream handler that reads the usage counters of this node's tasks (model/streams/usage.py)."""

import asyncio
from collections.abc import Callable

from swarmpy.model.streams.usage import READ, Counters, UsageReply, UsageRequest
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Channel, Engine, EngineError
from swarmpy.streams.calls import Handler, handle

READ_TIMEOUT = 3.0
"""Seconds for reading all containers. Older Engines answer at the next tick of a one-second timer."""
MAX_READS = 128
"""Maximum concurrent requests to the Engine."""


class UsageStreams:
    """Serves the usage streams of one node. `container_of` finds a task's container."""

    def __init__(self, engine: Engine, container_of: Callable[[str], Container | None]) -> None:
        self._engine = engine
        self._container_of = container_of
        self._reads = asyncio.Semaphore(MAX_READS)

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [handle(READ, self._serve)]

    async def _serve(self, channel: Channel, request: UsageRequest) -> None:
        while True:  # until the manager closes the stream
            reply = await self._read(request.tasks)
            await channel.send(READ.encode_reply(reply))
            request = READ.decode_request(await channel.recv())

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
