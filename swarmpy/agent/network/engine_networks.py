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
from swarmpy.ports import Engine, EngineError, EngineGoneError

logger = logging.getLogger(__name__)


async def remove_all(engine: Engine) -> None:
    """The Engine's networks of ours go with the cluster. What cannot be removed is said in the log."""
    try:
        left = [name for name in sorted(await engine.networks()) if not await removed(engine, name)]
    except EngineError as error:
        logger.warning("networks of the Engine are left of the cluster: %s", error)
    else:
        if left:
            logger.warning("networks of the Engine are left of the cluster: %s", ", ".join(left))


async def removed(engine: Engine, name: str) -> bool:
    """Remove a network of ours, and tell whether it is gone: one that is in use keeps no other. Raises
    EngineGoneError."""
    try:
        await engine.remove_network(name)
    except EngineGoneError:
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
        self._removing = asyncio.Lock()
        self.stale = False
        """Whether some may be left over."""
        self.used: Collection[str] | None = None
        """Names of those on which users' own containers are, running or not; None while that is not known."""

    def seen(self, used: Collection[str]) -> None:
        """Users' own containers are on those, running or not. Who removes the others is woken if need be."""
        self.stale |= self.used not in (None, used)
        self.used = used
        if self.stale:
            self._wake()

    async def ensure(self, place: Connection) -> None:
        """Have the network of a container that is about to be made. Raises EngineError."""
        async with self._removing:
            try:
                await self._engine.ensure_network(place.network, place.network_id, place.engine_config)
            except EngineError as error:
                if error.conflict and await self._is_leaving(place):
                    raise EngineGoneError(str(error)) from None  # the container waits: its turn will come
                raise

    async def _is_leaving(self, place: Connection) -> bool:
        """Whether the name is still that of a network which is gone, while its last containers end."""
        known = (await self._engine.networks()).get(place.network)
        return known not in (None, place.network_id)

    def _is_used(self, name: str) -> bool:
        """Whether a user's own container may be on it. That can be in doubt again at any time."""
        return self.used is None or name in self.used

    async def tidy(self, needed: Collection[str]) -> None:
        """Remove those of networks that the node does not carry. `needed`: ids of networks for which a
        container is just being made. The Engine would remove them under containers that do not run, and these
        could not be started any more."""
        async with self._removing:
            if self.used is None:
                return
            self.stale = False
            try:
                for name, network_id in sorted((await self._engine.networks()).items()):
                    carried = network_id in self._local_networks() or network_id in needed
                    if carried or self._is_used(name):
                        continue
                    if not await removed(self._engine, name):
                        self.stale = True
            except EngineError as error:
                logger.info("a network of the Engine is not removed yet: %s", error)
                self.stale = True
