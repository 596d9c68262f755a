"""Asks the nodes which pushed images they have, and removes the pruned ones from their Engines."""

import asyncio
from dataclasses import dataclass, field

import msgspec

from swarmpy.features.images import streams as transfer
from swarmpy.model.calls import Empty
from swarmpy.model.errors import ClusterError, Unavailable
from swarmpy.model.images import pinned_id
from swarmpy.model.objects import Image, Node
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call

MAX_MESSAGES = 100
"""Maximum messages in one node's listing, which is enough for some 100,000 blobs."""
MAX_ERROR_LENGTH = 500


@dataclass(slots=True)
class Inventory:
    """What one node has: blobs in its store and image IDs in its Engine. `error` is why it is incomplete."""

    node: Node
    blobs: set[str] = field(default_factory=set)
    loaded: set[str] = field(default_factory=set)
    error: str = ""

    def stores(self, image: Image) -> bool:
        """Return whether the node's store has the whole image."""
        return self.blobs.issuperset(blob.digest for blob in image.blobs)


async def collect(control: ControlPlane, state: ClusterState) -> list[Inventory]:
    """Ask all nodes, and return the answers by hostname."""
    found = await asyncio.gather(*(_ask(control, node) for node in state.nodes))
    return sorted(found, key=lambda item: item.node.hostname)


async def _ask(control: ControlPlane, node: Node) -> Inventory:
    inventory = Inventory(node)
    try:
        async with open_call(control.open_stream, node, transfer.LIST, Empty()) as stream:
            for _ in range(MAX_MESSAGES):
                part = await stream.reply()
                inventory.blobs.update(filter(lambda digest: pinned_id(f"@{digest}"), part.blobs))
                inventory.loaded.update(filter(lambda key: pinned_id(f"@sha256:{key}"), part.loaded))
                if part.end:
                    inventory.error = (part.problem or "")[:MAX_ERROR_LENGTH]
                    return inventory
            raise Unavailable("its list of images is too long")
    except TimeoutError:
        return Inventory(node, error="it did not list its images in time: check its Engine")
    except (ClusterError, msgspec.ValidationError) as error:
        return Inventory(node, error=str(error)[:MAX_ERROR_LENGTH])


async def remove(control: ControlPlane, node: Node, ids: list[str], *, clear_store: bool) -> dict[str, str]:
    """Remove images from a node's Engine, and return the error for each one that is still there."""
    errors = {}
    remaining = list(ids)
    params = transfer.RemoveParams(clear_store=clear_store)
    try:
        async with open_call(control.open_stream, node, transfer.REMOVE, params) as stream:
            for image_id in [*ids, ""]:
                stream.extend()
                await stream.send({"image": image_id})
                if failed := (await stream.reply()).failed:
                    errors[image_id] = failed[:MAX_ERROR_LENGTH]
                remaining = remaining[1:]
    except (ClusterError, TimeoutError, msgspec.ValidationError) as error:
        errors |= dict.fromkeys(remaining, str(error)[:MAX_ERROR_LENGTH] or "its Engine did not respond")
    return errors
