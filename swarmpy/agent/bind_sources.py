"""The stream handlers for the sources of bind mounts (model/streams/bind_sources.py)."""

from __future__ import annotations

import msgspec

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.streams.bind_sources import CREATE, INSPECT, Reply, Request, Source
from swarmpy.ports import Body, Channel, StreamHandler
from swarmpy.ports.bind_sources import BindSources


class BindSourceStreams:
    """Serves the bind source streams of one node."""

    def __init__(self, sources: BindSources) -> None:
        self._sources = sources

    def handlers(self) -> dict[str, StreamHandler]:
        """Return the handlers by stream kind."""
        return {INSPECT: self._inspect, CREATE: self._create}

    async def _inspect(self, channel: Channel, body: Body) -> None:
        found: dict[str, Source] = {}
        problem = ""
        for path, details in msgspec.convert(body, Request).paths.items():
            try:
                found[path] = await self._sources.inspect(path, details=details)
            except OSError as error:
                problem = problem or f"cannot read {path}: {error.strerror}"
        await channel.send(msgspec.to_builtins(Reply(sources=found, problem=problem)))

    async def _create(self, channel: Channel, body: Body) -> None:
        for path in msgspec.convert(body, Request).paths:
            try:
                await self._sources.create(path)
            except OSError as error:
                raise FailedPrecondition(f"cannot create it: {error.strerror}; use another path") from None
        await channel.send(msgspec.to_builtins(Reply()))
