"""Fetches pushed images, and copies of a registry's images, from the managers and loads them into the Engine.

The agent calls `image.request` on a manager, which checks that the node has a task with that image and opens
a stream to it. Blobs go from the stream straight into the Engine, and each is checked against its digest.
"""

import asyncio
import logging
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field

import msgspec

from swarmpy.agent.tasks.hooks import Progress
from swarmpy.features.images import streams as transfer
from swarmpy.features.images.port import ImagePorts
from swarmpy.model import decoding, platforms
from swarmpy.model.calls import DONE
from swarmpy.model.errors import ClusterError, Unavailable
from swarmpy.model.images import DIGEST, MAX_CONFIG_BYTES, engine_tag, parse_config
from swarmpy.model.objects import Blob, Image
from swarmpy.plan import images
from swarmpy.plan.template import NodeContext
from swarmpy.ports import (
    Body,
    Channel,
    Engine,
    EngineError,
    EngineUnavailableError,
    RemoteError,
    RpcTransport,
    TransportError,
)

logger = logging.getLogger(__name__)

MAX_CONCURRENT_FETCHES = 2
REQUEST_TIMEOUT = 15.0
"""Seconds for a manager to accept a request and open the stream. It covers an election."""
PROBE_TIMEOUT = 1.5
"""Seconds for a manager to show that it is alive, or else to be asked last."""
RETRY_DELAYS = (0.0, 1.0, 2.0, 4.0, 8.0, 15.0)
"""Seconds before each round over all managers. The task is rejected after the last."""
PROGRESS_INTERVAL = 3.0
"""Minimum seconds between progress reports, each of which is a write to the Raft log."""


@dataclass(slots=True)
class _Fetch:
    """The tasks that wait for one image. The one that has the lock fetches it."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    listeners: list[Progress] = field(default_factory=list)
    reported_at: float = 0.0
    reuse_layers: bool = True

    def report(self, message: str) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self.reported_at + PROGRESS_INTERVAL:
            self.reported_at = now
            for listener in self.listeners:
                listener(message)


_Opened = tuple[Channel, transfer.ReceiveParams]


class ImageFetcher:
    """Fetches each image once for all tasks. `managers` returns (node ID, address) pairs."""

    def __init__(
        self,
        ports: ImagePorts,
        engine: Engine,
        transport: RpcTransport,
        managers: Callable[[], list[tuple[str, str]]],
        facts: Callable[[], NodeContext],
    ) -> None:
        self._store = ports.store
        self._images = ports.engine
        self._engine = engine
        self._transport = transport
        self._managers = managers
        self._facts = facts
        self._limit = asyncio.Semaphore(MAX_CONCURRENT_FETCHES)
        self._fetches: dict[str, _Fetch] = {}
        self._expected: dict[str, tuple[asyncio.Future[_Opened], asyncio.Event]] = {}
        """By image ID or copy key, the stream that a manager was asked for and the event that releases it."""

    async def fetch(self, image_id: str, progress: Progress) -> None:
        """Ensure that the Engine has the image. Raises EngineError."""
        fetch = self._fetches.setdefault(image_id, _Fetch())
        fetch.listeners.append(progress)
        try:
            async with fetch.lock:
                if not await self._engine.has_image(engine_tag(image_id)):
                    async with self._limit:
                        await self._try_managers(image_id, fetch)
        finally:
            fetch.listeners.remove(progress)
            if not fetch.listeners:
                del self._fetches[image_id]

    async def copy(self, key: str, progress: Progress) -> str:
        """Load the image that `key` stands for from another node (see `plan.copies`), under the tag of
        a pushed image. Return its ID, or "" if no node has it. Raises EngineError.
        """
        fetch = _Fetch(listeners=[progress])
        problem = ""
        addresses = await self._addresses()
        while addresses:
            reused_layers = fetch.reuse_layers
            try:
                async with self._limit, self._open(addresses[0], key, {"copy": key}) as (channel, _):
                    progress("the registry refused the image: copying it from another node")
                    offered = await transfer.receive_offer(channel)
                    image = _checked(offered, offered.id)
                    if not await self._engine.has_image(engine_tag(image.id)):
                        await self._load(channel, image, fetch)
                    return image.id
            except (ClusterError, RemoteError, TransportError) as error:
                code = error.code if isinstance(error, RemoteError) else type(error).__name__
                if code == "NotFound":
                    return ""
                if code != "PermissionDenied":  # the task may not have a copy, so the registry's error stands
                    problem = error.message if isinstance(error, RemoteError) else str(error)
                if fetch.reuse_layers == reused_layers:
                    del addresses[0]
        if problem:
            raise EngineError(problem)
        return ""

    async def accept(self, channel: Channel, params: transfer.ReceiveParams) -> None:
        """Serve the stream `RECEIVE`: lend it to the fetch that asked for it."""
        stream, released = self._expected.get(params.id, (None, None))
        if stream is None or released is None or stream.done():
            raise Unavailable("the image is no longer needed")
        stream.set_result((channel, params))
        await released.wait()
        await channel.send(transfer.RECEIVE.encode_reply(DONE))

    async def _try_managers(self, image_id: str, fetch: _Fetch) -> None:
        errors: dict[str, str] = {}
        for delay in RETRY_DELAYS:
            await asyncio.sleep(delay)
            for address in await self._addresses():
                try:
                    async with self._open(address, image_id, {"image": image_id}) as (channel, params):
                        return await self._load(channel, _checked(params.image, image_id), fetch)
                except (ClusterError, RemoteError, TransportError) as error:
                    errors[address] = str(error)
                    logger.info("image fetch failed: image=%s manager=%s error=%s", image_id, address, error)
                    fetch.report(f"retrying the image: manager {address}: {error}")
        reasons = "; ".join(f"{address}: {error}" for address, error in errors.items())
        raise EngineError(
            f"cannot fetch the pushed image {image_id[:12]} from any manager ({reasons}): if 'swarmpy image "
            "ls' shows no copies, push it again"
        )

    async def _addresses(self) -> list[str]:
        """Return this node's own manager first, and the others in an order that differs between nodes.

        Those that are silent come last, because a replacement may fetch just after a manager has died.
        """
        own = self._facts().id

        def rank(manager: tuple[str, str]) -> tuple[bool, int]:
            return manager[0] != own, zlib.crc32(f"{manager[0]}{own}".encode())

        addresses = [address for _, address in sorted(self._managers(), key=rank) if address]
        for index, address in enumerate(addresses):
            with suppress(RemoteError, TransportError):
                await self._transport.call(address, "cluster.managers", {}, timeout=PROBE_TIMEOUT)
                return addresses[index:] + addresses[:index]
        return addresses

    @asynccontextmanager
    async def _open(self, address: str, key: str, body: Body) -> AsyncIterator[_Opened]:
        stream, released = self._expected[key] = (
            asyncio.get_running_loop().create_future(),
            asyncio.Event(),
        )
        try:
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT):
                    await self._transport.call(address, "image.request", body, timeout=REQUEST_TIMEOUT)
                    channel, params = await stream
            except TimeoutError:
                raise Unavailable("it did not open a stream in time") from None
            yield channel, params
        finally:
            del self._expected[key]
            released.set()

    async def _load(self, channel: Channel, image: Image, fetch: _Fetch) -> None:
        try:
            config = parse_config(b"".join([data async for data in self._read(channel, image.config)]))
        except ValueError as error:
            raise EngineError(f"image {image.name} has a malformed configuration: {error}") from None
        architecture = self._facts().architecture
        if not platforms.runs_on(config.architecture, architecture):
            raise EngineError(
                f"image {image.name} is built for {config.architecture}, but this node is {architecture}: "
                "build it for this architecture, or constrain the service with node.platform.arch"
            )
        present = await self._images.reusable_layers() if fetch.reuse_layers else []
        shared = images.shared_layers(config.rootfs.diff_ids, present)
        try:
            await self._load_layers(channel, image, shared, fetch)
        except EngineError as error:
            if not shared or isinstance(error, EngineUnavailableError):
                raise
            fetch.reuse_layers = False  # on a new stream, because this one may be in the middle of a blob
            raise Unavailable(f"the Engine needs the whole image: {error}") from None

    async def _load_layers(self, channel: Channel, image: Image, skipped: int, fetch: _Fetch) -> None:
        blobs = list(dict.fromkeys((image.config, *image.layers[skipped:])))
        total = sum(blob.size for blob in blobs)
        done = 0

        async def read(blob: Blob) -> AsyncGenerator[bytes]:
            nonlocal done
            async with aclosing(self._read(channel, blob)) as chunks:
                async for data in chunks:
                    done += len(data)
                    fetch.report(f"fetching the image: {done / 1e6:.0f} of {total / 1e6:.0f} MB")
                    yield data

        fetch.reported_at = asyncio.get_running_loop().time() - PROGRESS_INTERVAL + 1  # quick ones are silent
        await self._images.load(image, blobs, read)
        logger.info(
            "pushed image loaded: image=%s layers=%d reused=%d bytes=%d",
            image.id,
            len(image.layers),
            skipped,
            total,
        )

    def _read(self, channel: Channel, blob: Blob) -> AsyncGenerator[bytes]:
        if blob.digest in self._store.digests():
            return transfer.read_blob(self._store, blob)
        return transfer.receive_blob(channel, blob)


def _checked(description: object, image_id: str) -> Image:
    """Return the image that a stream offers. Its ID then vouches for the configuration and the layers."""
    try:
        image = description if isinstance(description, Image) else decoding.convert(description, Image)
    except msgspec.ValidationError as error:
        raise Unavailable(f"malformed image description: {error}") from None
    well_formed = all(DIGEST.fullmatch(blob.digest) and blob.size >= 0 for blob in image.blobs)
    if image.id != image_id or image.config_size > MAX_CONFIG_BYTES or not well_formed:
        raise Unavailable("it offered another image")
    return image
