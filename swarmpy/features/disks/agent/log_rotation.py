"""Adds log rotation to a container whose Engine has no log options of its own.

The Engine's API does not tell its default options. It merges them into each new container, so they are read
from one that is created for that purpose, once for each run of the Engine, and never started.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.features.disks.plan import logs
from swarmpy.model.specs import LogDriver
from swarmpy.ports import Engine, EngineError, EngineUnavailableError, NameConflictError

PROBE_NAME = "swarmpy-log-defaults"


class LogRotation:
    """Remembers the Engine's default log driver."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._lock = asyncio.Lock()
        self._defaults: LogDriver | None = None

    def engine_restarted(self) -> None:
        """Read the defaults again: only a restart changes them."""
        self._defaults = None

    async def apply(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the create request, with rotation if it needs that. Raises EngineError."""
        host = config["HostConfig"]
        own = host.get("LogConfig") or {}
        requested = LogDriver(name=own.get("Type", ""), options=own.get("Config", {}))
        if not logs.may_rotate(requested):
            return config
        async with self._lock:
            defaults = self._defaults = self._defaults or await self._probe(config["Image"])
        if not logs.needs_rotation(requested, defaults):
            return config
        rotation = {"Type": logs.ROTATION.name, "Config": dict(logs.ROTATION.options)}
        return {**config, "HostConfig": {**host, "LogConfig": rotation}}

    async def _probe(self, image: str) -> LogDriver:
        with suppress(EngineError):  # there is one only after a crash
            await self._engine.remove(PROBE_NAME)
        config = {"Image": image, "Entrypoint": ["none"], "HostConfig": {"NetworkMode": "none"}}
        try:
            container_id = await self._engine.create(PROBE_NAME, config)
        except NameConflictError as error:  # an abandoned request is still creating it: try again
            raise EngineUnavailableError(str(error)) from None
        try:
            return (await self._engine.inspect(container_id)).log_driver
        finally:
            with suppress(EngineError):
                await self._engine.remove(container_id)
