"""A manager's copies of the pushed images: serves them to nodes, repairs them and removes unreferenced blobs.

Every manager keeps every image's blobs, outside the Engine, where `docker image prune` cannot reach them.
Nothing runs here until an image has been pushed.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

import msgspec

from swarmpy.manager.store import Store
from swarmpy.model.errors import ClusterError, NotFound, PermissionDenied, Unavailable
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Image, Node
from swarmpy.plan import images
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.ports import Body, ControlPlane, Peer
from swarmpy.ports.images import BlobStore
from swarmpy.state.snapshot import ClusterState
from swarmpy.streams import image_transfer as transfer

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 300.0
"""Seconds between checks for blobs that have disappeared from the disk."""
MIN_RETRY_INTERVAL = 2.0
"""Seconds before a failed repair is tried again. It doubles up to `CHECK_INTERVAL`."""
MAX_TRANSFERS_PER_NODE = 4


class ImageReplica:
    """Keeps the blob store of the manager `node_id` equal to the images in the cluster state."""

    def __init__(self, node_id: str, store: BlobStore, control: ControlPlane) -> None:
        self._node_id, self._store, self._control = node_id, store, control
        self._changed = asyncio.Event()
        self._unwatch: Callable[[], None] = lambda: None
        self._repairs: asyncio.Task[None] | None = None
        self._transfers: dict[asyncio.Task[None], str] = {}
        """The ID of the receiving node by transfer."""

    def start(self, cluster: Store) -> None:
        """Start following the images in this manager's cluster state."""
        self._unwatch = cluster.watch(self._on_state_change)
        self._store.on_change = self._wake
        if self._store.is_used or cluster.state.images.rows:
            self._wake()

    async def stop(self) -> None:
        """End all repairs and transfers."""
        self._unwatch()
        self._unwatch = self._store.on_change = lambda: None
        tasks = [*self._transfers, *filter(None, [self._repairs])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._repairs = None

    def _on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        """Check the store when images are pushed or pruned."""
        if before.images is not after.images and (before.images.rows or after.images.rows):
            self._wake()

    # ------------------------------------------------------------ serving

    async def serve_request(self, peer: Peer, body: Body) -> Body:
        """Serve `image.request`: open a stream on which the calling node can read the image's blobs."""
        state, image_id = await self._control.read_state(), str(body.get("image"))
        node, image = state.nodes.get(peer.node_id), state.images.get(image_id)
        if node is None or not image_id or not images.may_fetch(state, node.id, image_id):
            raise PermissionDenied("this node has no task that runs the image")
        if image is None:
            raise NotFound("the image was pruned")
        if not self._has(image):
            self._wake()
            raise Unavailable("this manager has no complete copy")
        if Counter(self._transfers.values())[node.id] >= MAX_TRANSFERS_PER_NODE:
            raise Unavailable("too many images are being sent to this node")
        task = asyncio.create_task(self._send(node, image), name="image-transfer")
        self._transfers[task] = node.id
        task.add_done_callback(self._transfers.pop)
        return {}

    async def _send(self, node: Node, image: Image) -> None:
        params = {"id": image.id, "image": msgspec.to_builtins(image)}
        try:
            async with self._control.open_stream(node, transfer.RECEIVE, params) as stream:
                await transfer.send_blobs(stream, self._store, images.blob_sizes([image]))
        except ClusterError as error:
            logger.info("image transfer ended: image=%s node=%s reason=%s", image.id, node.hostname, error)

    # ------------------------------------------------------------ repair

    def _has(self, image: Image) -> bool:
        return self._store.digests().issuperset(blob.digest for blob in image.blobs)

    def _wake(self) -> None:
        self._changed.set()
        if self._repairs is None or self._repairs.done():
            self._repairs = asyncio.create_task(self._maintain(), name="image-repair")

    async def _maintain(self) -> None:
        retry, last_logged = MIN_RETRY_INTERVAL, ""
        while True:
            self._changed.clear()
            try:
                if not await self._reconcile() and not self._changed.is_set():
                    return
            except ClusterError as error:
                if error.message != last_logged:
                    logger.warning("cannot repair the image store, retrying: error=%s", error)
                last_logged = error.message
                await asyncio.sleep(MIN_RETRY_INTERVAL)
                delay, retry = retry - MIN_RETRY_INTERVAL, min(2 * retry, CHECK_INTERVAL)
                await self._wait_for_change(delay)
            else:
                retry, last_logged = MIN_RETRY_INTERVAL, ""
                await self._wait_for_change(CHECK_INTERVAL)

    async def _wait_for_change(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()

    async def _reconcile(self) -> bool:
        """Sweep and repair the store, and return whether there are images. Raises ClusterError."""
        generation = self._store.generation
        state = await self._control.read_state()
        if generation == self._store.generation:  # otherwise a push may have ended after the read
            await self._store.sweep(images.blob_sizes(state.images))
        lost = [
            image for image in state.images if not self._has(image) and not await self._copy(state, image)
        ]
        if lost:
            names = ", ".join(f"{image.name} ({image.id[:12]})" for image in lost)
            raise Unavailable(f"cannot copy {names} from any node: push again, or prune")
        return bool(state.images.rows)

    async def _copy(self, state: ClusterState, image: Image) -> bool:
        """Copy an image from another manager, or else from a former one. Return whether that worked."""
        others = (node for node in state.nodes if node.id != self._node_id and is_reachable(node))
        for node in sorted(others, key=lambda node: node.role is not Role.MANAGER):
            try:
                async with self._control.open_stream(node, transfer.SERVE, {}) as stream:
                    await transfer.copy_missing(stream, self._store, image)
            except ClusterError as error:
                logger.debug("image not copied: image=%s node=%s reason=%s", image.id, node.hostname, error)
            else:
                logger.info("image copied: image=%s node=%s", image.id, node.hostname)
                return True
        return False
