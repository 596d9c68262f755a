"""Gets a task's image into the Engine: from the managers, from its registry, or else from another node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from swarmpy.agent.tasks.hooks import Progress, TaskHooks
from swarmpy.agent.tasks.images import ImagePuller
from swarmpy.model.calls import DONE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import engine_tag, id_in_tag
from swarmpy.model.streams.images import PREPARE, PrepareParams
from swarmpy.ports import Channel, DownloadError, Engine, EngineError, EngineUnavailableError
from swarmpy.streams.keep_alive import KEEP_ALIVE_INTERVAL

logger = logging.getLogger(__name__)

MAX_REMEMBERED_COPIES = 1000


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

    async def provide(self, image: str, auth: str, copy_key: str, progress: Progress) -> str:
        """Ensure that the Engine has the image, and return its name there. Raises EngineError."""
        if self._source is not None and (image_id := id_in_tag(image)):
            async with self._track(image):
                await self._source.fetch(image_id, progress)
            return image
        try:
            await self._puller.fetch(image, auth)
        except (EngineUnavailableError, DownloadError):
            raise
        except EngineError as refusal:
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

    async def serve_prepare(self, channel: Channel, wanted: PrepareParams) -> None:
        """Serve the stream `PREPARE`."""
        work = asyncio.create_task(
            self.provide(wanted.image, wanted.auth, wanted.copy_key, lambda _: None), name="image-prepare"
        )
        try:
            while not (await asyncio.wait([work], timeout=KEEP_ALIVE_INTERVAL))[0]:
                await channel.send({})
            await work
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None
        finally:
            work.cancel()
        await channel.send(PREPARE.encode_reply(DONE))
