"""Pushes an image: exports it from the local Engine, copies it to the other managers and records it.

The record comes last, so a push that fails changes nothing. The managers then remove the blobs that it left.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any

from swarmpy.api.context import ApiContext, shielded
from swarmpy.features.images import streams as transfer
from swarmpy.features.images.port import ImagePorts, LocalImage
from swarmpy.model.commands import RecordImage, RecordPlatforms
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.images import parse_config
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Image
from swarmpy.plan import images
from swarmpy.ports import EngineError
from swarmpy.state.cluster_state import ClusterState

Emit = Callable[[dict[str, Any]], None]
Pushed = tuple[Image, list[Image]]
"""The image that the name refers to, and the images of its platforms."""
Exports = list[tuple[LocalImage | None, dict[str, Image]]]
"""For each source, its image in this node's Engine if it came from there, and what it has by platform."""
PROGRESS_INTERVAL = 0.2
"""Minimum seconds between events with a byte count."""


class Push:
    """One push of the local image `name`. `emit` gets its progress events."""

    ORIGIN = "this node's Engine"

    def __init__(self, context: ApiContext, ports: ImagePorts, name: str, emit: Emit) -> None:
        self._context = context
        self._store = ports.store
        self._engine = ports.engine
        self._name = name
        self._emit = emit
        self._reported_at = 0.0
        self._sent = 0

    async def run(self, *, dry_run: bool, only: Sequence[str] = (), sources: Sequence[str] = ()) -> Pushed:
        """Push the image, or with `dry_run` only identify it. Raises ClusterError.

        With `only`, just those platforms are pushed, and the name keeps its others. `sources` are the local
        images to take, if not the one that has the name.
        """
        state = await self._context.control().read_state()
        async with AsyncExitStack() as holds:
            holds.enter_context(self._store.hold())
            exports = await self._collect(state, only, sources, dry_run=dry_run)
            pushed = self._select([found for _, found in exports], only)
            plain = len(pushed) == 1 and not only and not sources
            previous = images.find(state, self._name) if only else None
            image = next(iter(pushed.values())) if plain else images.combine(pushed, previous)
            for warning in images.push_warnings(state, self._name, image, pushed):
                self._emit({"warning": warning})
            if not dry_run:
                for part in pushed.values():
                    await self._replicate(state, part, holds)
                command = (
                    RecordImage(image=image, name=self._name)
                    if plain
                    else RecordPlatforms(images=pushed, name=self._name, merge=bool(only))
                )
                image_id = await shielded(self._commit(command, holds.pop_all()))
                await self._tag(exports)
                if only:  # another push may have added a platform meanwhile
                    state = await self._context.control().read_state()
                    image = state.images.get(image_id) or image
        parts = {part.id: part for part in (*images.parts(state, image), *pushed.values())}
        return image, list(parts.values())

    async def _collect(
        self, state: ClusterState, only: Sequence[str], sources: Sequence[str], *, dry_run: bool
    ) -> Exports:
        """Put the images into this manager's store. An export needs that even for a dry run."""
        return [await self._export(state, name, only) for name in sources or [self._name]]

    async def _commit(self, command: RecordImage | RecordPlatforms, holds: AsyncExitStack) -> str:
        """Record the image, and only then release its blobs: a manager removes those that have no record."""
        async with holds:
            return (await self._context.submit(command)).id

    async def _tag(self, exports: Exports) -> None:
        """Tag the pushed images in this node's Engine, so that it need not load them again.

        A failure is therefore harmless. An image with several platforms is skipped: a tag stands for only
        one.
        """
        for local, found in exports:
            if local is not None and len(found) == 1:
                with suppress(EngineError):
                    await self._engine.tag(local, next(iter(found.values())).id)

    async def _export(
        self, state: ClusterState, name: str, only: Sequence[str]
    ) -> tuple[LocalImage, dict[str, Image]]:
        """Return a local image, and what it has by platform."""
        try:
            local = await self._engine.inspect(name)
            known = state.images.get(local.image_id)
            if (
                known is not None
                and not only
                and self._store.digests().issuperset(images.blob_sizes([known]))
            ):
                found = [known]
            else:
                self._emit({"message": f"Exporting {self._name} from the Engine"})
                found = await self._engine.export_platforms(local, lambda size: self._count(size, local.size))
        except EngineError as error:
            if error.missing:
                raise NotFound(
                    f"image {name} is not in this node's Engine: build or pull it there first"
                ) from None
            raise FailedPrecondition(f"cannot export image {name}: {error}") from None
        by_platform: dict[str, Image] = {}
        for image in found:
            config = parse_config(
                b"".join([data async for data in transfer.read_blob(self._store, image.config)])
            )
            by_platform.setdefault(config.platform, image)
        return local, by_platform

    def _select(self, exports: list[dict[str, Image]], only: Sequence[str]) -> dict[str, Image]:
        """Return the images to push by platform."""
        found = {platform: image for export in exports for platform, image in export.items()}
        if len(found) < sum(map(len, exports)):
            raise FailedPrecondition(
                f"several images for {self._name} have the same platform ({', '.join(found)}): check that "
                "the base image exists for each platform, and that the last FROM has no --platform"
            )
        if missing := [platform for platform in only if platform not in found]:
            raise NotFound(
                f"{self.ORIGIN} has {self._name} for {', '.join(found)}, not for {missing[0]}: build or "
                f"pull it with --platform {missing[0]} first"
            )
        return {platform: found[platform] for platform in only or found}

    async def _replicate(self, state: ClusterState, image: Image, streams: AsyncExitStack) -> None:
        """Copy the image to all managers. A majority is enough."""
        own = self._context.local.view().node_id
        others = [node for node in state.nodes if node.role is Role.MANAGER and node.id != own]
        if others:
            self._emit({"message": f"Copying to {', '.join(sorted(node.hostname for node in others))}"})
        open_stream = self._context.control().open_stream
        errors = await transfer.replicate(open_stream, others, self._store, image, streams, self._count_sent)
        for error in errors:
            self._emit({"warning": f"{error}; that manager will copy the image once it can"})

    def _count_sent(self, size: int) -> None:
        self._sent += size
        self._count(self._sent, None)

    def _count(self, size: int, total: int | None) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._reported_at + PROGRESS_INTERVAL:
            self._reported_at = now
            self._emit({"image": self._name, "bytes": size, "total": total})
