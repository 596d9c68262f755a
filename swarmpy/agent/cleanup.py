"""Removal of a cluster's containers and networks without a running agent.

Used when containers do not stop in time on leave, and when the node record is damaged so that the cluster ID
is unknown.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from swarmpy.agent.network.engine_networks import remove_engine_networks
from swarmpy.agent.network.firewall import clear_dataplane
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import Engine, EngineError, NetworkPorts, ObservedContainer

logger = logging.getLogger(__name__)

STOP_GRACE_PERIOD = 10.0
"""Grace period in seconds (Docker's default), used because the service's own is unknown."""

FORCE_REMOVE_TIMEOUT = 10.0
"""Seconds that a leaving node waits for the forced removal."""
RETRY_INTERVAL = 5.0
"""Seconds between removal attempts."""


async def force_remove_containers(engine: Engine, cluster_id: str, node_id: str) -> None:
    """Force-remove this node's containers for `cluster_id`, then the Engine networks.

    After `FORCE_REMOVE_TIMEOUT`, retries continue in the background for as long as the daemon runs.
    """
    cluster_filter = f"{CLUSTER_LABEL}={cluster_id}"

    async def try_remove(one: ObservedContainer) -> bool:
        try:
            await engine.remove(one.id, keep_volumes=bool(one.image_volumes))
        except EngineError as error:
            logger.info(
                "container removal after leaving the cluster failed: container=%s error=%s", one.name, error
            )
            return False
        return True

    async def remove_until_gone() -> None:
        all_removed = False
        while not all_removed:
            with suppress(EngineError):
                remaining = await engine.containers([cluster_filter, f"{NODE_LABEL}={node_id}"])
                all_removed = all(await asyncio.gather(*map(try_remove, remaining)))
            if not all_removed:
                await asyncio.sleep(RETRY_INTERVAL)
        await remove_engine_networks(engine)

    removal = asyncio.create_task(remove_until_gone(), name="force-remove")
    await asyncio.wait({removal}, timeout=FORCE_REMOVE_TIMEOUT)
    if not removal.done():
        logger.warning(
            "task containers remain after leaving the cluster; retrying in the background. If the "
            "daemon restarts first, remove them with: docker rm -f $(docker ps -aq --filter label=%s)",
            cluster_filter,
        )


async def remove_leftovers(
    engine: Engine, network_ports: NetworkPorts, others: Iterable[Callable[[], Awaitable[None]]] = ()
) -> None:
    """Remove the task containers and networks of any swarmpy cluster, logging failures.

    The cluster label is required as well as the task label, because the Engine may have joined a Docker
    swarm. `others` remove what features have left, once the overlays are gone.
    """

    async def stop_and_remove(one: ObservedContainer) -> None:
        try:
            await engine.stop(one.id, STOP_GRACE_PERIOD)
            await engine.remove(one.id, keep_volumes=bool(one.image_volumes))
        except EngineError as error:
            logger.warning("cannot remove leftover task container: container=%s error=%s", one.name, error)

    try:
        await asyncio.gather(
            *[stop_and_remove(item) for item in await engine.containers([CLUSTER_LABEL, TASK_LABEL])]
        )
        await network_ports.dns.wipe()
        await clear_dataplane(network_ports)
        for remove in others:
            await remove()
        await remove_engine_networks(engine)
    except EngineError as error:
        logger.warning("cleanup after leaving the cluster is incomplete: error=%s", error)
