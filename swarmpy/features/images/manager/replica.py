"""A manager's copies of the pushed images: serves them to nodes, repairs them and removes unreferenced blobs.

Every manager keeps every image's blobs, outside the Engine, where `docker image prune` cannot reach them.
Nothing runs here until an image has been pushed.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from swarmpy.features.images import streams as transfer
from swarmpy.features.images.manager.copies import relay
from swarmpy.features.images.plan import copies
from swarmpy.features.images.port import BlobStore
from swarmpy.manager.store import Store
from swarmpy.model.calls import Empty
from swarmpy.model.commands import RecordImage
from swarmpy.model.errors import ClusterError, NotFound, PermissionDenied, Unavailable
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Image, Node
from swarmpy.plan import images
from swarmpy.ports import Body, ControlPlane, Peer
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 300.0
"""Seconds between checks for blobs that have disappeared from the disk."""
MIN_RETRY_INTERVAL = 2.0
"""Seconds before a failed repair is tried again. It doubles up to `CHECK_INTERVAL`."""
MAX_TRANSFERS_PER_NODE = 4
SENT_FIELDS = {Image.__struct_config__.tag_field, "id", "name", "os", "architecture", "config_size", "layers"}
"""What a node needs to load an image. The other fields tell of stacks that it may not run."""


class ImageReplica:
    """Keeps the blob store of the manager `node_id` equal to the images in the cluster state."""

    def __init__(self, node_id: str, store: BlobStore, control: ControlPlane) -> None:
        self._node_id = node_id
        self._store = store
        self._control = control
        self._changed = asyncio.Event()
        self._incomplete = False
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
        """Check the store after a push or a prune, and when a node connects that may have a lost image."""
        changed = before.images is not after.images and (before.images.rows or after.images.rows)
        searching = self._incomplete and before.nodes is not after.nodes
        if changed or (searching and _ready_nodes(after) - _ready_nodes(before)):
            self._wake()

    # ------------------------------------------------------------ serving

    async def serve_request(self, peer: Peer, body: Body) -> Body:
        """Serve `image.request`: open a stream on which the calling node can read the image's blobs.

        With `copy`, the image is a registry's, and comes from another node.
        """
        state = await self._control.read_state()
        image_id = str(body.get("image"))
        node = state.nodes.get(peer.node_id)
        image = state.images.get(image_id)
        if node is not None and (key := str(body.get("copy") or "")):
            self._start(node, partial(relay, self._control, node, key, copies.sources(state, node, key)))
            return {}
        if node is None or not image_id or not images.may_fetch(state, node.id, image_id):
            raise PermissionDenied("this node has no task that runs the image")
        if image is None:
            raise NotFound("the image was pruned")
        if not self._has(image):
            self._wake()
            raise Unavailable("this manager has no complete copy")
        self._start(node, partial(self._send, node, image))
        return {}

    def _start(self, node: Node, send: Callable[[], Coroutine[None, None, None]]) -> None:
        if Counter(self._transfers.values())[node.id] >= MAX_TRANSFERS_PER_NODE:
            raise Unavailable("too many images are being sent to this node")
        task = asyncio.create_task(send(), name="image-transfer")
        self._transfers[task] = node.id
        task.add_done_callback(self._transfers.pop)

    async def _send(self, node: Node, image: Image) -> None:
        content = {key: value for key, value in msgspec.to_builtins(image).items() if key in SENT_FIELDS}
        params = transfer.ReceiveParams(id=image.id, image=content)
        try:
            async with open_call(self._control.open_stream, node, transfer.RECEIVE, params) as stream:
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
        retry = MIN_RETRY_INTERVAL
        last_logged = ""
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
                delay = retry - MIN_RETRY_INTERVAL
                retry = min(2 * retry, CHECK_INTERVAL)
                await self._wait_for_change(delay)
            else:
                retry = MIN_RETRY_INTERVAL
                last_logged = ""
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
        unused = {image.id for image in images.unused(state)}
        missing = [image for image in state.images if not self._has(image)]
        self._incomplete = bool(missing)
        missing.sort(key=lambda image: image.id in unused)
        lost = [image for image in missing if not await self._copy(state, image)]
        if lost:
            names = ", ".join(f"{image.name} ({image.id[:12]})" for image in lost)
            raise Unavailable(f"cannot copy {names} from any node: push again, or prune")
        return bool(state.images.rows)

    async def _copy(self, state: ClusterState, image: Image) -> bool:
        """Copy an image from another manager, a former one, or else an Engine. Return whether that worked."""
        nodes = sorted(map(state.nodes.__getitem__, sorted(_ready_nodes(state))), key=_is_worker)
        sources = [(node, self._copy_from_store) for node in nodes if node.id != self._node_id]
        for node, copy in (*sources, *((node, self._copy_from_engine) for node in nodes)):
            try:
                await copy(node, image)
            except ClusterError as error:
                logger.debug("image not copied: image=%s node=%s reason=%s", image.id, node.hostname, error)
            else:
                logger.info("image copied: image=%s node=%s", image.id, node.hostname)
                return True
        return False

    async def _copy_from_store(self, node: Node, image: Image) -> None:
        async with open_call(self._control.open_stream, node, transfer.SERVE, Empty()) as stream:
            await transfer.copy_missing(stream, self._store, image)

    async def _copy_from_engine(self, node: Node, image: Image) -> None:
        """Copy an image that is in no store, as after a restore. The node is not trusted: each blob
        must have a digest from the cluster state or from the image's configuration.
        """
        params = transfer.ExportParams(id=image.id, keep=not _is_worker(node))
        async with open_call(self._control.open_stream, node, transfer.EXPORT, params) as stream:
            exported = await transfer.receive_export(stream, image)
            if exported.layers != image.layers:  # pushed compressed, but this Engine keeps no such blobs
                await transfer.copy_missing(stream, self._store, replace(image, layers=()))
                config = b"".join([data async for data in transfer.read_blob(self._store, image.config)])
                if not images.has_plain_layers(exported, config):
                    raise Unavailable("it offered other layers")
            await transfer.copy_missing(stream, self._store, exported)
            if exported.layers != image.layers:
                await self._control.submit(RecordImage(image=exported, name=""))


def _is_worker(node: Node) -> bool:
    return node.role is not Role.MANAGER


def _ready_nodes(state: ClusterState) -> set[str]:
    return {node.id for node in state.nodes.rows.values() if node.status.state is NodeState.READY}
