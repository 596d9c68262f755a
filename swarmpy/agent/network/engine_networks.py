"""The Engine's networks: the names under which it connects containers to networks of the cluster.

What belongs here: making one for a container, and removing those of networks that the node carries no more
(a name that stayed would be in the way of the next network that is called so). What does not: links
(reconciler.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping

from swarmpy.plan.agent.network.endpoints import Connection, LocalNetwork
from swarmpy.ports import Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)


async def remove_engine_networks(engine: Engine) -> None:
    """The Engine's networks of ours go with the cluster. What cannot be removed is said in the log."""
    try:
        remaining = [
            name for name in sorted(await engine.networks()) if not await try_remove_network(engine, name)
        ]
    except EngineError as error:
        logger.warning("networks of the Engine are left of the cluster: %s", error)
    else:
        if remaining:
            logger.warning("networks of the Engine are left of the cluster: %s", ", ".join(remaining))


async def try_remove_network(engine: Engine, name: str) -> bool:
    """Remove a network of ours, and tell whether it is gone: one that is in use keeps no other. Raises
    EngineGoneError."""
    try:
        await engine.remove_network(name)
    except EngineUnavailableError:
        raise
    except EngineError as error:
        logger.info("network %s of the Engine is not removed yet: %s", name, error)
        return False
    return True


class EngineNetworks:
    """`local_networks` tells of the networks that the node carries, by id; `wake` wakes who calls `tidy`."""

    def __init__(
        self, engine: Engine, local_networks: Callable[[], Mapping[str, LocalNetwork]],
        wake: Callable[[], None] = lambda: None,
    ) -> None:  # fmt: skip
        self._engine, self._local_networks, self._wake = engine, local_networks, wake
        self._lock = asyncio.Lock()
        self.stale = False
        """Whether some may be left over."""
        self.used: Collection[str] | None = None
        """Names of those on which users' own containers are, running or not; None while that is not known."""

    def set_used(self, used: Collection[str]) -> None:
        """Users' own containers are on those, running or not. Who removes the others is woken if need be."""
        self.stale |= self.used not in (None, used)
        self.used = used
        if self.stale:
            self._wake()

    async def ensure(self, connection: Connection) -> None:
        """Have the network of a container that is about to be made. Raises EngineError."""
        async with self._lock:
            try:
                await self._engine.ensure_network(
                    connection.network, connection.network_id, connection.engine_config
                )
            except EngineError as error:
                if error.conflict and await self._is_being_removed(connection):
                    raise EngineUnavailableError(
                        str(error)
                    ) from None  # the container waits: its turn will come
                raise

    async def _is_being_removed(self, connection: Connection) -> bool:
        """Whether the name is still that of a network which is gone, while its last containers end."""
        existing_id = (await self._engine.networks()).get(connection.network)
        return existing_id not in (None, connection.network_id)

    def _is_used(self, name: str) -> bool:
        """Whether a user's own container may be on it. That can be in doubt again at any time."""
        return self.used is None or name in self.used

    async def prune(self, needed: Collection[str]) -> None:
        """Remove those of networks that the node does not carry. `needed`: ids of networks for which a
        container is just being made. The Engine would remove them under containers that do not run, and these
        could not be started any more."""
        async with self._lock:
            if self.used is None:
                return
            self.stale = False
            try:
                for name, network_id in sorted((await self._engine.networks()).items()):
                    wanted = network_id in self._local_networks() or network_id in needed
                    if wanted or self._is_used(name):
                        continue
                    if not await try_remove_network(self._engine, name):
                        self.stale = True
            except EngineError as error:
                logger.info("a network of the Engine is not removed yet: %s", error)
                self.stale = True
