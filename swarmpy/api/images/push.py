"""Pushes an image: exports it from the local Engine, copies it to the other managers and records it.

The record comes last, so a push that fails changes nothing. The managers then remove the blobs that it left.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import msgspec

from swarmpy.api.context import ApiContext, shielded
from swarmpy.model.commands import RecordImage
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Image, Node
from swarmpy.plan import features, images
from swarmpy.ports import EngineError
from swarmpy.ports.images import ImagePorts, LocalImage
from swarmpy.state.snapshot import ClusterState
from swarmpy.streams import image_transfer as transfer

Emit = Callable[[dict[str, Any]], None]
PROGRESS_INTERVAL = 0.2
"""Minimum seconds between events with a byte count."""


class Push:
    """One push of the local image `name`. `emit` gets its progress events."""

    def __init__(self, context: ApiContext, ports: ImagePorts, name: str, emit: Emit) -> None:
        self._context, self._store, self._engine = context, ports.store, ports.engine
        self._name, self._emit = name, emit
        self._reported_at, self._sent = 0.0, 0

    async def run(self, *, dry_run: bool) -> Image:
        """Push the image, or with `dry_run` only identify it. Raises ClusterError."""
        state = await self._context.control().read_state()
        features.require(state, [features.IMAGES])
        async with AsyncExitStack() as holds:
            holds.enter_context(self._store.hold())
            local, image = await self._export(state)
            self._warn_of_architectures(state, image)
            if dry_run:
                return image
            await self._replicate(state, image, holds)
            await shielded(self._commit(image, holds.pop_all()))
        with suppress(EngineError):  # without the tag, this node loads the image like any other
            await self._engine.tag(local, image.id)
        return image

    async def _commit(self, image: Image, holds: AsyncExitStack) -> None:
        """Record the image, and only then release its blobs: a manager removes those that have no record."""
        async with holds:
            await self._context.submit(RecordImage(image=image, name=self._name))

    async def _export(self, state: ClusterState) -> tuple[LocalImage, Image]:
        try:
            local = await self._engine.inspect(self._name)
            known = state.images.get(local.image_id)
            if known is not None and self._store.digests().issuperset(images.blob_sizes([known])):
                return local, known
            self._emit({"message": f"Exporting {self._name} from the Engine"})
            return local, await self._engine.export(local, lambda size: self._count(size, local.size))
        except EngineError as error:
            if error.missing:
                raise NotFound(
                    f"image {self._name} is not in this node's Engine: build or pull it there first"
                ) from None
            raise FailedPrecondition(f"cannot export image {self._name}: {error}") from None

    def _warn_of_architectures(self, state: ClusterState, image: Image) -> None:
        others = sorted(
            f"{node.hostname} ({node.description.architecture})"
            for node in state.nodes
            if not images.runs_on(image.architecture, node.description.architecture)
        )
        if others:
            text = f"{self._name} is built for {image.architecture} and cannot run on {', '.join(others)}"
            self._emit({"warning": text})

    async def _replicate(self, state: ClusterState, image: Image, streams: AsyncExitStack) -> None:
        """Copy the image to all managers. A majority is enough, as it is for the cluster's survival."""
        own = self._context.local.view().node_id
        others = [node for node in state.nodes if node.role is Role.MANAGER and node.id != own]
        if others:
            self._emit({"message": f"Copying to {', '.join(sorted(node.hostname for node in others))}"})
        async with asyncio.TaskGroup() as group:
            copies = [group.create_task(self._copy(node, image, streams)) for node in others]
        errors = [error for copy in copies if (error := copy.result())]
        if 2 * len(errors) >= len(others) + 1:
            raise Unavailable(f"cannot copy the image to a majority of the managers: {'; '.join(errors)}")
        for error in errors:
            self._emit({"warning": f"{error}; that manager will copy the image once it can"})

    async def _copy(self, node: Node, image: Image, streams: AsyncExitStack) -> str:
        """Return the error, if any. The manager holds the blobs for as long as `streams` stays open."""
        opening = self._context.control().open_stream(
            node, transfer.STORE, {"image": msgspec.to_builtins(image)}
        )
        try:
            stream = await streams.enter_async_context(opening)
            await transfer.send_blobs(stream, self._store, images.blob_sizes([image]), self._count_sent)
        except ClusterError as error:
            return error.message
        return ""

    def _count_sent(self, size: int) -> None:
        self._sent += size
        self._count(self._sent, None)

    def _count(self, size: int, total: int | None) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._reported_at + PROGRESS_INTERVAL:
            self._reported_at = now
            self._emit({"image": self._name, "bytes": size, "total": total})
