"""The Engine networks through which containers attach to cluster networks.

They are created on demand and removed once the node no longer has the cluster network, because a leftover
name would conflict with a later network of the same name. A task's private ones are removed when it ends.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Set
from dataclasses import replace

from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.endpoints import Connection, LocalNetwork
from swarmpy.ports import Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)


async def remove_engine_networks(engine: Engine) -> None:
    """Remove all of swarmpy's Engine networks, logging failures."""
    try:
        remaining = [
            name for name in sorted(await engine.networks()) if not await try_remove_network(engine, name)
        ]
    except EngineError as error:
        logger.warning("cannot remove the cluster's Engine networks: error=%s", error)
    else:
        if remaining:
            logger.warning("cannot remove the cluster's Engine networks: networks=%s", ", ".join(remaining))


async def try_remove_network(engine: Engine, name: str) -> bool:
    """Remove an Engine network and return whether it is gone. Raises only EngineUnavailableError.

    Other errors are logged, so that a network in use does not block the removal of the rest.
    """
    try:
        await engine.remove_network(name)
    except EngineUnavailableError:
        raise
    except EngineError as error:
        logger.info("cannot remove Engine network: network=%s error=%s", name, error)
        return False
    return True


class EngineNetworks:
    """Creates and prunes Engine networks.

    `local_networks` returns the node's cluster networks by ID. `wake` wakes the caller of `prune`.
    """

    def __init__(
        self,
        engine: Engine,
        local_networks: Callable[[], Mapping[str, LocalNetwork]],
        wake: Callable[[], None] = lambda: None,
    ) -> None:
        self._engine = engine
        self._local_networks = local_networks
        self._wake = wake
        self._lock = asyncio.Lock()
        self._active_tasks: Set[str] = frozenset()
        self._owners: set[str] = set()
        """IDs of the tasks whose private networks will need pruning."""
        self.stale = False
        """Whether any network may need pruning."""
        self.used: Collection[str] | None = None
        """Names of the networks used by standalone containers, running or not; None while unknown."""

    def set_used(self, used: Collection[str]) -> None:
        """Update `used`, and request a prune if one is due."""
        self.stale |= self.used not in (None, used)
        self.used = used
        if self.stale:
            self._wake()

    def set_active_tasks(self, task_ids: Set[str]) -> None:
        """Take note of the tasks that run or may still run. The private networks of others become stale."""
        self._active_tasks = task_ids
        self.stale |= not self._owners <= task_ids
        self._owners &= task_ids

    async def ensure(self, connection: Connection) -> None:
        """Create the Engine network for `connection` if it does not exist. Raises EngineError.

        A private network comes with the shared one, which reserves the name and stands for it in the API.
        """
        if task_id := private_networks.task_of(connection.network):
            self._owners.add(task_id)
            await self._ensure(replace(connection, network=private_networks.cluster_name(connection.network)))
        await self._ensure(connection)

    async def _ensure(self, connection: Connection) -> None:
        async with self._lock:
            try:
                await self._engine.ensure_network(
                    connection.network, connection.network_id, connection.engine_config
                )
            except EngineError as error:
                if error.conflict and await self._is_being_removed(connection):
                    # This makes the worker retry instead of rejecting the task.
                    raise EngineUnavailableError(str(error)) from None
                raise

    async def _is_being_removed(self, connection: Connection) -> bool:
        """Return whether the name still belongs to a deleted network whose containers are stopping."""
        existing_id = (await self._engine.networks()).get(connection.network)
        return existing_id not in (None, connection.network_id)

    def _is_used(self, name: str) -> bool:
        """Return whether a standalone container may be using the network. `used` can reset at any time."""
        return self.used is None or name in self.used

    async def prune(self, needed: Collection[str]) -> None:
        """Remove the Engine networks of ended tasks, and of cluster networks that have left this node.

        The IDs in `needed` and the networks of standalone containers are kept. The Engine would allow
        removing a network whose containers are not running, and those could then never start.
        """
        async with self._lock:
            if self.used is None:
                return
            self.stale = False
            try:
                for name, network_id in sorted((await self._engine.networks()).items()):
                    if task_id := private_networks.task_of(name):
                        if task_id in self._active_tasks:
                            self._owners.add(task_id)  # an earlier run of the agent may have created it
                            continue
                    elif network_id in self._local_networks() or network_id in needed or self._is_used(name):
                        continue
                    if not await try_remove_network(self._engine, name):
                        self.stale = True
            except EngineError as error:
                logger.info("cannot prune Engine networks, will retry: error=%s", error)
                self.stale = True
