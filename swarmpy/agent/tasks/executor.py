"""One action on the Engine: what it takes, and how many may be under way.

What belongs here: a container with several networks, the bounds. What does not: images (images.py),
what is done when (plan/agent/tasks/reconcile), what becomes of a task whose action fails (worker.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.agent.limiter import MAX_HOLD_TIME, ConcurrencyLimiter
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.tasks.images import ImagePuller
from swarmpy.plan.agent.tasks import publishing
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL, ContainerError
from swarmpy.plan.agent.tasks.model import Create, EngineAction, Pull, Remove, Start, Stop
from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources, with_mounts
from swarmpy.ports import Engine, EngineError, NameConflictError, Sockets, TaskMounts

MAX_CONCURRENT_STARTS = 2
"""Starts in flight: about the cores of a small host; more only make every start slower."""
MAX_CONCURRENT_CREATES = 1
"""Containers made at a time. They have turns of their own: what hangs there must hold up no start."""
CREATE_MAX_HOLD = 10.0
"""Seconds for which one that is being made holds up the next, at most: its volume may be being filled."""
CREATE_YIELD_TIMEOUT = 5.0
"""Seconds for which none is made while others wait for their start, at most. All want the processor, and the
first ones are to run soon; longer than this it takes only where starts hang."""


class AlreadyCreatedError(Exception):
    """The container to be made is there, or on its way, by an earlier request that was given up."""


class TaskExecutor:
    """`networks` makes the Engine know those that a container is connected to."""

    def __init__(
        self, engine: Engine, networks: EngineNetworks, sockets: Sockets, mounts: TaskMounts
    ) -> None:
        self._mounts = mounts
        self._engine, self._networks, self._sockets = engine, networks, sockets
        self._creates, self._starts, self._puller = (
            ConcurrencyLimiter(MAX_CONCURRENT_CREATES, CREATE_MAX_HOLD),
            ConcurrencyLimiter(MAX_CONCURRENT_STARTS),
            ImagePuller(engine),
        )
        self.stalled_creates: set[str] = set()
        """Tasks whose container takes long to make: for ever, where a volume's server is gone."""

    async def execute(self, action: EngineAction) -> str:
        """Carry it out; the id of the container that was made, if one was. Raises EngineError and
        MadeAlreadyError."""
        match action:
            case Pull():
                await self._puller.fetch(action.image, action.auth)
            case Create():
                async with self._creates.acquire():
                    with suppress(TimeoutError):
                        async with asyncio.timeout(CREATE_YIELD_TIMEOUT), self._starts.acquire():
                            pass  # there is room for a start that nobody wants
                    return await self._create(action)
            case Start():
                async with self._starts.acquire():
                    if action.mounts is not None:
                        await self._prepare_mounts(action.key, action.mounts)
                    await self._engine.start(action.container_id)
            case Stop():
                await self._engine.stop(action.container_id, action.grace)
            case Remove():
                await self._engine.remove(action.container_id)
        return ""

    async def _create(self, action: Create) -> str:
        """Create it, and connect it to its further networks: the Engine takes one with the request. Where
        that fails half-way the container goes, so that the next one begins anew."""
        config = await self._resolve_interfaces(action.config)
        if action.mounts is not None:
            config = with_mounts(config, action.mounts, await self._prepare_mounts(action.key, action.mounts))
        for connection in action.connections:
            await self._networks.ensure(connection)
        stall_timer = asyncio.get_running_loop().call_later(
            MAX_HOLD_TIME, self.stalled_creates.add, action.key
        )
        try:
            container_id = await self._engine.create(action.name, config)
        except NameConflictError as error:
            if await self._is_own_container(action):
                raise AlreadyCreatedError(str(error)) from None
            raise
        finally:
            stall_timer.cancel()
            self.stalled_creates.discard(action.key)
        try:
            for connection in action.connections[1:]:
                await self._engine.connect(
                    container_id, connection.network, connection.options, connection.aliases
                )
        except EngineError:
            await self._engine.remove(container_id)
            raise
        return container_id

    async def _prepare_mounts(self, task_id: str, mounts: Mounts) -> MountSources:
        try:
            return await self._mounts.prepare(task_id, mounts)
        except OSError as error:
            raise EngineError(f"cannot set up the task's secrets, configs or API socket: {error}") from None

    async def _is_own_container(self, action: Create) -> bool:
        """Whether the name is taken by the task's own container: a request that was given up, by this life of
        the agent or the last, may have been carried out after all. The next look finds it. While the Engine
        still makes it (it fills new volumes first, for minutes) the name is taken, and nobody is listed."""
        expected: Any = action.config["Labels"]
        try:
            labels = (await self._engine.inspect(action.name)).labels
            return all(labels.get(item) == expected[item] for item in (CLUSTER_LABEL, TASK_LABEL))
        except EngineError:
            return True  # still being made, or not known: asked again with the next look

    async def _resolve_interfaces(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """The Engine publishes on addresses only: for an interface it is told those that it has now."""
        if not (names := publishing.named_interfaces(config)):
            return config
        try:
            return publishing.bind_to_addresses(config, await self._sockets.addresses(names))
        except ContainerError as error:
            raise EngineError(str(error)) from None
