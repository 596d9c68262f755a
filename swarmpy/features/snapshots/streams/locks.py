"""Removes the locks that this cluster's restic processes left in a repository when they were killed."""

import logging
from collections.abc import Iterable

from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.model.objects import Node, Repository
from swarmpy.model.streams import snapshots as ss
from swarmpy.model.streams.snapshots import Lock
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_each

logger = logging.getLogger(__name__)


async def clear_locks(
    open_stream: OpenStream, restic: Restic, repository: Repository, nodes: Iterable[Node]
) -> None:
    """Remove each lock whose node confirms that its process has ended, and no other. Raises ResticError."""
    locks = await restic.locks(repository)
    holders = {lock.node_id for lock in locks}
    abandoned: list[Lock] = []

    async def ask(node: Node) -> str:
        own = [lock for lock in locks if lock.node_id == node.id]
        ended = (await call_node(open_stream, node, ss.LOCKS, ss.LocksParams(own))).end
        abandoned.extend(lock for lock in own if lock in ended)
        return ""

    await ask_each((node for node in nodes if node.id in holders), ask)
    for lock in abandoned:
        try:
            await restic.unlock(repository, lock)
        except ResticError as error:  # a backup can do with most locks in place
            logger.warning("lock of an ended restic not removed: node=%s error=%r", lock.node_id, str(error))
        else:
            logger.info("lock of an ended restic removed: node=%s pid=%s", lock.node_id, lock.pid)
