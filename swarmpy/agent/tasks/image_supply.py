"""Gets a task's image into the Engine: from the managers, from its registry, or else from another node."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from swarmpy.agent.tasks.hooks import Progress, TaskHooks
from swarmpy.agent.tasks.images import ImagePuller
from swarmpy.model.calls import DONE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import engine_tag, id_in_tag, pinned_id
from swarmpy.model.objects import StandbyImage
from swarmpy.model.streams.images import PREPARE, PrepareParams
from swarmpy.ports import Channel, DownloadError, Engine, EngineError, EngineUnavailableError
from swarmpy.streams.keep_alive import KEEP_ALIVE_INTERVAL

logger = logging.getLogger(__name__)

MAX_REMEMBERED_COPIES = 1000
STANDBY_LIFETIME = 1800.0
"""Seconds for which a standby image is reported after the leader last asked for it."""
MAX_ERROR_LENGTH = 500


class ImageSupply:
    """Provides images. Unless one of the `hooks` has an image source, it only pulls."""

    def __init__(self, engine: Engine, hooks: Sequence[TaskHooks]) -> None:
        self._engine = engine
        self._hooks = hooks
        self._source = next((hook.image_source for hook in hooks if hook.image_source), None)
        self._puller = ImagePuller(engine, self._track)
        self._copies: dict[str, str] = {}
        """The Engine's tag of each copy from another node, by its key."""
        self._copying = asyncio.Lock()
        self._standbys: dict[str, tuple[StandbyImage, float]] = {}
        """By service ID, its standby image and when that expires."""

    def standby_images(self) -> tuple[StandbyImage, ...]:
        """Return the standby images for the node's description, and forget those that have expired."""
        now = asyncio.get_running_loop().time()
        self._standbys = {key: item for key, item in self._standbys.items() if item[1] > now}
        return tuple(image for image, _ in self._standbys.values())

    async def provide(self, image: str, auth: str, copy_key: str, progress: Progress) -> str:
        """Ensure that the Engine has the image, and return its name there. Raises EngineError."""
        if self._source is not None and (image_id := id_in_tag(image)):
            async with self._track(image):
                await self._source.fetch(image_id, progress)
            return image
        is_standby = any(one.key == copy_key for one, _ in self._standbys.values())
        if is_standby and pinned_id(image) and (tag := await self._earlier_copy(copy_key)):
            return tag  # a failover does not wait for a registry that hangs
        try:
            await self._puller.fetch(image, auth)
        except EngineUnavailableError:
            raise
        except EngineError as refusal:
            if isinstance(refusal, DownloadError) and not pinned_id(image):
                raise  # the tag may have moved, so another node's image may be outdated
            if not (tag := await self._copy(copy_key, refusal, progress)):
                raise
            logger.info("image pull failed, using another node's copy: image=%s error=%s", image, refusal)
            return tag
        return image

    @asynccontextmanager
    async def _track(self, reference: str) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for hook in self._hooks:
                await stack.enter_async_context(hook.fetching(reference))
            yield

    async def _copy(self, key: str, refusal: EngineError, progress: Progress) -> str:
        """Return the tag of a copy from another node, or "" if none has the image."""
        if self._source is None or not key:
            return ""
        if tag := await self._earlier_copy(key):
            return tag
        async with self._copying:
            if tag := await self._earlier_copy(key):
                return tag
            try:
                image_id = await self._source.copy(key, progress)
            except EngineUnavailableError:
                raise
            except EngineError as error:
                raise EngineError(f"{refusal}; no other node could provide the image: {error}") from None
            if not image_id:
                return ""
            if len(self._copies) >= MAX_REMEMBERED_COPIES:
                del self._copies[next(iter(self._copies))]
            self._copies[key] = engine_tag(image_id)
            return self._copies[key]

    async def _earlier_copy(self, key: str) -> str:
        tag = self._copies.get(key, "")
        return tag if tag and await self._engine.has_image(tag) else ""

    async def _keep(self, wanted: PrepareParams) -> None:
        """Ensure that the Engine has a standby image, and record the outcome. Raises EngineError."""
        key = wanted.copy_key
        try:
            is_present = await self._engine.has_image(wanted.image)
            name = wanted.image if is_present else await self._earlier_copy(key)
            if not name and wanted.check_only:
                raise EngineError("its disk was too full")
            name = name or await self.provide(wanted.image, wanted.auth, key, lambda _: None)
        except EngineUnavailableError:
            raise
        except EngineError as error:
            self._record(StandbyImage(key=key, error=str(error)[:MAX_ERROR_LENGTH]))
            raise
        self._record(StandbyImage(key=key, name=name))

    def _record(self, image: StandbyImage) -> None:
        expires_at = asyncio.get_running_loop().time() + STANDBY_LIFETIME
        self._standbys[image.key.partition("/")[0]] = image, expires_at

    async def _prepare(self, wanted: PrepareParams) -> None:
        if wanted.standby:
            await self._keep(wanted)
        else:
            await self.provide(wanted.image, wanted.auth, wanted.copy_key, lambda _: None)

    async def serve_prepare(self, channel: Channel, wanted: PrepareParams) -> None:
        """Serve the stream `PREPARE`."""
        work = asyncio.create_task(self._prepare(wanted), name="image-prepare")
        try:
            while not (await asyncio.wait([work], timeout=KEEP_ALIVE_INTERVAL))[0]:
                await channel.send({})
            await work
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None
        finally:
            work.cancel()
        await channel.send(PREPARE.encode_reply(DONE))
