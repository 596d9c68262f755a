"""The stream handler for the volumes that tasks got from their images (model/streams/image_volumes.py)."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from swarmpy.model.streams.image_volumes import LIST, Reply, Request
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Body, Channel, Engine, EngineError, StreamHandler


class ImageVolumeStreams:
    """Serves the image volume streams of one node. `container_of` finds a task's container."""

    def __init__(self, engine: Engine, container_of: Callable[[str], Container | None]) -> None:
        self._engine, self._container_of = engine, container_of

    def handlers(self) -> dict[str, StreamHandler]:
        """Return the handlers by stream kind."""
        return {LIST: self._serve}

    async def _serve(self, channel: Channel, body: Body) -> None:
        found: dict[str, tuple[str, ...]] = {}
        problem = ""
        for task in msgspec.convert(body, Request).tasks:
            if (container := self._container_of(task)) is None:
                continue
            try:
                found[task] = (await self._engine.inspect(container.id)).image_volumes
            except EngineError as error:
                problem = problem or str(error)
        await channel.send(msgspec.to_builtins(Reply(tasks=found, problem=problem)))
