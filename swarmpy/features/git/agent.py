"""Builds an image for the leader, and serves its blobs (model/streams/builds.py)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from swarmpy.agent.local_state import LocalState
from swarmpy.features.git.port import PRIVATE_IMAGE, GitPorts, OutOfMemory
from swarmpy.features.images import streams as transfer
from swarmpy.features.images.port import ImagePorts
from swarmpy.model import decoding
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.images import engine_tag
from swarmpy.model.objects import Image
from swarmpy.model.streams.builds import BUILD, Base, BuildKitStatus, Event, Recipe
from swarmpy.ports import Channel, DownloadError, EngineError, EngineUnavailableError, RateLimitError


async def check_buildkit(ports: GitPorts) -> BuildKitStatus:
    """Return whether this node may be given builds for BuildKit. Raises Unavailable."""
    assert ports.builder is not None
    try:
        return BuildKitStatus(problem=await ports.builder.buildkit_problem())
    except EngineError as error:
        raise Unavailable(str(error)) from None


class BuildStream:
    """One build. The manager's end of the stream cancels it, and so can the node's memory guard."""

    def __init__(self, ports: GitPorts, images: ImagePorts, channel: Channel, state: LocalState) -> None:
        assert ports.builder is not None
        self._builder = ports.builder
        self._registries = ports.registries
        self._store = images.store
        self._engine = images.engine
        self._channel = channel
        self._state = state
        self._has_context = asyncio.Event()

    async def serve(self, exported: set[str] | None) -> None:
        """Run the build that the manager sends, and send it the image or the error.

        On a worker, `exported` has the blobs of all builds, and the last build to end removes them.
        """
        recipe = decoding.convert(await self._channel.recv(), Recipe)
        stored = self._store.digests()
        try:
            with self._store.hold():
                async with AsyncExitStack() as kept:
                    image = await self._build(recipe, kept)
                await self._send(Event(image=image))
                await transfer.send_blobs(self._channel, self._store, {blob.digest for blob in image.blobs})
        except EngineUnavailableError as error:
            raise Unavailable(str(error)) from None
        except (EngineError, FailedPrecondition) as error:
            reason = str(error)[:1000] or "no reason was given"
            await self._send(Event(failed=reason, out_of_memory=isinstance(error, OutOfMemory)))
        finally:
            if exported is not None:
                exported |= self._store.digests() - stored
                await self._store.sweep(self._store.digests() - exported)

    async def _build(self, recipe: Recipe, kept: AsyncExitStack) -> Image:
        bases = [await self._provide(base) for base in recipe.bases]
        await self._channel.send({"context": True})
        building = asyncio.create_task(self._builder.build(recipe, bases, self._context(), self._say, kept))
        watching = asyncio.create_task(self._until_closed())
        ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        outcomes: list[asyncio.Future[Any]] = [building, watching, ended]
        try:
            with self._state.running_build(ended.set_result):
                await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
            if not building.done() and not ended.done():
                raise Unavailable("the manager has ended the build")
        finally:
            building.cancel()
            watching.cancel()
            await asyncio.gather(building, watching, return_exceptions=True)
        async for _ in self._context():  # a manager that is still sending might miss an early failure
            pass
        if ended.done():
            raise FailedPrecondition(ended.result())
        local = await self._engine.inspect(building.result())
        if local.size > recipe.limits.size:
            raise FailedPrecondition(f"the image has {local.size >> 20:,} MiB: raise --build-size")
        image = await self._engine.export(local, lambda _size: None)
        await self._engine.tag(local, image.id)
        return image

    async def _provide(self, base: Base) -> str:
        """Return the local name of a base. A registry's is always pulled: the Engine's copy may have come
        with another stack's credentials.
        """
        if base.image is None:
            await self._pull(base)
            return base.reference
        if base.image.id not in await self._engine.pushed():
            await self._engine.load(
                base.image, base.image.blobs, partial(transfer.receive_blob, self._channel)
            )
        return engine_tag(base.image.id)

    async def _pull(self, base: Base) -> None:
        """Pull a base image. Raises Unavailable if its registry is down, or its rate limit is reached.

        The Engine reports an outage as it does a refused login, so the registry is asked which it was.
        """
        await self._say(f"Pulling {base.reference}\n")
        try:
            await self._builder.pull(base.reference, base.auth)
        except EngineUnavailableError:
            raise
        except RateLimitError as error:
            raise Unavailable(f"the registry of {base.reference} limits pulls: {str(error)[:500]}") from None
        except EngineError as error:
            if not error.missing and (await self._registries.look_up(base.reference, base.auth)).is_down:
                raise Unavailable(f"the registry of {base.reference} is down: {str(error)[:500]}") from None
            if isinstance(error, DownloadError):
                raise
            raise FailedPrecondition(f"{error}; {PRIVATE_IMAGE}") from None

    async def _context(self) -> AsyncIterator[bytes]:
        while not self._has_context.is_set() and (data := (await self._channel.recv()).get("data")):
            yield data
        self._has_context.set()

    async def _until_closed(self) -> None:
        """Wait until the manager closes the stream.

        After the context, the manager sends nothing until the build ends.
        """
        await self._has_context.wait()
        await self._channel.recv()

    async def _say(self, text: str) -> None:
        await self._send(Event(output=text[-(1 << 16) :]))

    async def _send(self, event: Event) -> None:
        await self._channel.send(BUILD.encode_reply(event))
