"""Relays a registry's image from a node that has it to one that cannot pull it. Nothing is stored."""

import logging

from swarmpy.features.images import streams as transfer
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node, Task
from swarmpy.ports import ControlPlane
from swarmpy.streams.calls import open_call
from swarmpy.streams.keep_alive import next_message

logger = logging.getLogger(__name__)


async def relay(control: ControlPlane, target: Node, key: str, sources: list[tuple[Node, Task]]) -> None:
    """Send `target` the image from the first source that can export it, or why none could."""
    try:
        async with open_call(
            control.open_stream, target, transfer.RECEIVE, transfer.ReceiveParams(id=key)
        ) as receiver:
            errors = []
            for source, task in sources:
                params = transfer.ExportParams(task=task.id, keep=source.role is Role.MANAGER)
                offered = False
                try:
                    async with open_call(control.open_stream, source, transfer.EXPORT, params) as sender:
                        await transfer.relay_offer(sender, receiver)
                        offered = True
                        await transfer.relay_blobs(sender, receiver)
                except ClusterError as error:
                    errors.append(f"{source.hostname}: {error.message}")
                    if offered:
                        break
                else:
                    logger.info(
                        "image relayed: service=%s from=%s to=%s",
                        task.service_name,
                        source.hostname,
                        target.hostname,
                    )
                    return
            await receiver.send({"failed": "; ".join(errors)})
            await next_message(receiver)  # closing would discard what has not been sent
    except ClusterError as error:
        logger.info("image transfer ended: node=%s reason=%s", target.hostname, error)
