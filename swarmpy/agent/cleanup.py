"""What a cluster leaves on a node: containers that did not end in time; and everything, where the node's
record is damaged, so that it cannot say any more which cluster it was.

What belongs here: ending that without an agent. What does not: how a member leaves (agent.py).
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from swarmpy.agent.network.engine_networks import remove_engine_networks
from swarmpy.agent.network.firewall import clear_dataplane
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import Engine, EngineError, NetworkPorts, ObservedContainer

logger = logging.getLogger(__name__)

STOP_GRACE_PERIOD = 10.0
"""Seconds that a container has for its end (Docker's): what its service wanted is not known."""

FORCE_REMOVE_TIMEOUT = 10.0
"""Seconds for which a leaving node waits for containers that are removed by force."""
RETRY_INTERVAL = 5.0
"""Seconds until an Engine that is away is asked again."""


async def force_remove_containers(engine: Engine, cluster_id: str, node_id: str) -> None:
    """Remove by force what the node still runs for a cluster that it leaves, and then its networks. Where the
    Engine does not do that at once, it is asked again: by this daemon, if it lives that long."""
    cluster_filter = f"{CLUSTER_LABEL}={cluster_id}"

    async def try_remove(one: ObservedContainer) -> bool:
        try:
            await engine.remove(one.id)
        except EngineError as error:
            logger.info("container %s of the cluster that was left is still there: %s", one.name, error)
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

    removal = asyncio.create_task(remove_until_gone(), name="remains")
    await asyncio.wait({removal}, timeout=FORCE_REMOVE_TIMEOUT)
    if not removal.done():
        logger.warning(
            "containers of the cluster are still there, and the Engine is asked again to remove them; if the "
            "daemon is restarted before, do so with: docker rm -f $(docker ps -aq --filter label=%s)", cluster_filter
        )  # fmt: skip


async def remove_leftovers(engine: Engine, network_ports: NetworkPorts) -> None:
    """Remove the containers of tasks, and their networks. What cannot be removed is said in the log. Docker
    Swarm's have the label of tasks, too: the Engine may be in one by now."""

    async def stop_and_remove(one: ObservedContainer) -> None:
        try:
            await engine.stop(one.id, STOP_GRACE_PERIOD)
            await engine.remove(one.id)
        except EngineError as error:
            logger.warning("container %s of a cluster that was left stays: %s", one.name, error)

    try:
        await asyncio.gather(
            *[stop_and_remove(item) for item in await engine.containers([CLUSTER_LABEL, TASK_LABEL])]
        )
        await network_ports.dns.wipe()
        await clear_dataplane(network_ports)
        await remove_engine_networks(engine)
    except EngineError as error:
        logger.warning("not all is gone of the cluster that was left: %s", error)
