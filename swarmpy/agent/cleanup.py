"""What a cluster leaves on a node: containers that did not end in time; and everything, where the node's
record is damaged, so that it cannot say any more which cluster it was.

What belongs here: ending that without an agent. What does not: how a member leaves (agent.py).
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from swarmpy.agent.network.engine_networks import remove_all
from swarmpy.agent.network.firewall import cleared
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import ContainerSeen, Engine, EngineError, FabricPorts

logger = logging.getLogger(__name__)

GRACE = 10.0
"""Seconds that a container has for its end (Docker's): what its service wanted is not known."""

PATIENCE = 10.0
"""Seconds for which a leaving node waits for containers that are removed by force."""
AGAIN = 5.0
"""Seconds until an Engine that is away is asked again."""


async def ended(engine: Engine, cluster_id: str, node_id: str) -> None:
    """Remove by force what the node still runs for a cluster that it leaves, and then its networks. Where the
    Engine does not do that at once, it is asked again: by this daemon, if it lives that long."""
    ours = f"{CLUSTER_LABEL}={cluster_id}"

    async def removed(one: ContainerSeen) -> bool:
        try:
            await engine.remove(one.id)
        except EngineError as error:
            logger.info("container %s of the cluster that was left is still there: %s", one.name, error)
            return False
        return True

    async def end() -> None:
        gone = False
        while not gone:
            with suppress(EngineError):
                left = await engine.containers([ours, f"{NODE_LABEL}={node_id}"])
                gone = all(await asyncio.gather(*map(removed, left)))
            if not gone:
                await asyncio.sleep(AGAIN)
        await remove_all(engine)

    ending = asyncio.create_task(end(), name="remains")
    await asyncio.wait({ending}, timeout=PATIENCE)
    if not ending.done():
        logger.warning(
            "containers of the cluster are still there, and the Engine is asked again to remove them; if the "
            "daemon is restarted before, do so with: docker rm -f $(docker ps -aq --filter label=%s)", ours
        )  # fmt: skip


async def swept(engine: Engine, fabric: FabricPorts) -> None:
    """Remove the containers of tasks, and their networks. What cannot be removed is said in the log. Docker
    Swarm's have the label of tasks, too: the Engine may be in one by now."""

    async def end(one: ContainerSeen) -> None:
        try:
            await engine.stop(one.id, GRACE)
            await engine.remove(one.id)
        except EngineError as error:
            logger.warning("container %s of a cluster that was left stays: %s", one.name, error)

    try:
        await asyncio.gather(*[end(one) for one in await engine.containers([CLUSTER_LABEL, TASK_LABEL])])
        await fabric.names.wipe()
        await cleared(fabric)
        await remove_all(engine)
    except EngineError as error:
        logger.warning("not all is gone of the cluster that was left: %s", error)
