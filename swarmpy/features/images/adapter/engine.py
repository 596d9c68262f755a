"""`DockerImages`: exports, loads and removes images in an Engine with the classic or the containerd store."""

import asyncio
import io
import json
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import IO, Any, cast
from urllib.parse import quote

import aiohttp

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.decoding import parse_json_line, split_lines
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.port import LocalImage, ReadBlob
from swarmpy.model.errors import Unavailable
from swarmpy.model.images import ENGINE_REPOSITORY, engine_tag, id_in_tag
from swarmpy.model.objects import Blob, Image
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import EngineError
lazy from swarmpy.features.images.adapter import overlay2
lazy from swarmpy.features.images.adapter.archive import pack, unpack, unpack_platforms

MAX_INSPECTED = 100
"""The number of images, newest first, that are searched for reusable layers."""


async def _in_thread[T](work: Callable[[], T], interrupt: Callable[[], None]) -> T:
    """Run `work` in a thread.

    On cancellation, call `interrupt` and wait for the thread to end, because the thread must not outlive the
    caller's hold on the blobs.
    """
    thread = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        await asyncio.wait({thread})
    finally:
        interrupt()
        await asyncio.gather(thread, return_exceptions=True)
    return thread.result()


class _BlockingReader(io.RawIOBase):
    """Lets a thread read a response that arrives on the event loop."""

    def __init__(self, content: aiohttp.StreamReader, progress: Callable[[int], None]) -> None:
        self._content = content
        self._progress = progress
        self._size = 0
        self._loop = asyncio.get_running_loop()

    def read(self, size: int = -1) -> bytes:
        return asyncio.run_coroutine_threadsafe(self._read(size), self._loop).result()

    async def _read(self, size: int) -> bytes:
        try:
            data = await self._content.read(size)
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable(f"the Engine stopped exporting the image: {error}") from None
        self._size += len(data)
        self._progress(self._size)
        return data


def _available_platforms(found: dict[str, Any]) -> list[Any]:
    """Return the platforms whose content the containerd store has. Engines before 28 do not list them."""
    manifests = found.get("Manifests") or ()
    return [
        one["ImageData"]["Platform"] for one in manifests if one.get("Available") and one.get("ImageData")
    ]


class DockerImages:
    """Implements `EngineImages`. Exports go to `store`."""

    def __init__(self, client: DockerClient, store: FileBlobStore) -> None:
        self._client = client
        self._store = store

    async def inspect(self, name: str) -> LocalImage:
        """Return the image with this name."""
        found = await self._inspect(name, manifests=1)
        if await self._uses_containerd():  # its ID is a manifest's digest
            image_id = next(filter(None, map(id_in_tag, found.get("RepoTags") or ())), "")
            if len(_available_platforms(found)) > 1:  # more platforms were pulled after it was tagged
                image_id = ""
        else:
            image_id = found["Id"].removeprefix("sha256:")
        return LocalImage(found["Id"], image_id, found.get("Size") or 0)

    async def inspect_of_task(self, task_id: str) -> LocalImage:
        """Return the image from which a task's container was created."""
        # After a restart in place, the container's label has an earlier task's ID, and only its name has this
        # task's.
        for filters in ({"label": [f"{TASK_LABEL}={task_id}"]}, {"name": [rf"\.{task_id}$"]}):
            query = {"all": "1", "filters": json.dumps(filters)}
            if containers := await self._client.request("GET", "/containers/json", query=query):
                return await self.inspect(containers[0]["ImageID"])
        raise EngineError("the task's container has been removed")

    async def export(self, local: LocalImage, progress: Callable[[int], None]) -> Image:
        """Copy an image to the blob store."""
        if image := await self._export_directly(local, progress):
            return image
        return await self._export_archive(local, progress, unpack)

    async def export_platforms(self, local: LocalImage, progress: Callable[[int], None]) -> list[Image]:
        """Copy each platform of an image to the blob store."""
        if image := await self._export_directly(local, progress):
            return [image]
        try:
            return await self._export_archive(local, progress, unpack_platforms)
        except EngineError as error:
            if not error.missing:
                raise
            # The containerd store answers "not found" if the image lists the platform that the store prefers,
            # but that platform was not pulled.
            if not (available := _available_platforms(await self._inspect(local.engine_id, manifests=1))):
                raise EngineError(
                    f"{error}. Before version 28, the Engine exports a pulled image only if it has this "
                    "host's platform too: pull it without --platform as well"
                ) from None
        return [
            await self._export_archive(local, progress, unpack, platform=json.dumps(one)) for one in available
        ]

    async def _export_directly(self, local: LocalImage, progress: Callable[[int], None]) -> Image | None:
        info = await self._client.request("GET", "/info")
        if info.get("Driver") != "overlay2" or not local.image_id:
            return None
        return await self._export_new_layers(Path(info["DockerRootDir"]), local.image_id, progress)

    async def _export_new_layers(
        self, root: Path, image_id: str, progress: Callable[[int], None]
    ) -> Image | None:
        loop = asyncio.get_running_loop()
        total = 0
        cancelled = threading.Event()

        def count(size: int) -> None:
            nonlocal total
            if cancelled.is_set():
                raise Unavailable("the export was cancelled")
            total += size
            loop.call_soon_threadsafe(progress, total)

        return await _in_thread(lambda: overlay2.export(root, image_id, self._store, count), cancelled.set)

    async def _export_archive[T](
        self,
        local: LocalImage,
        progress: Callable[[int], None],
        unpack: Callable[[IO[bytes], FileBlobStore], T],
        **query: str,
    ) -> T:
        async with self._client.stream("GET", f"/images/{local.engine_id}/get", query=query) as response:
            reader = cast("IO[bytes]", _BlockingReader(response.content, progress))
            return await _in_thread(lambda: unpack(reader, self._store), response.close)

    async def tag(self, local: LocalImage, image_id: str) -> None:
        """Mark a local image as the pushed image `image_id`."""
        query = {"repo": ENGINE_REPOSITORY, "tag": image_id}
        await self._client.request("POST", f"/images/{local.engine_id}/tag", query=query)

    async def pushed(self) -> list[str]:
        """Return the IDs of the pushed images that the Engine has."""
        tags = (tag for item in await self._list(pushed_only=True) for tag in item.get("RepoTags") or ())
        return sorted(set(filter(None, map(id_in_tag, tags))))

    async def reusable_layers(self) -> list[Sequence[str]]:
        """Return the diff IDs of each image whose layers a `load` may leave out.

        The containerd store keeps layers as they were compressed, so only pushed images have the same blobs.
        """
        listed = await self._list(pushed_only=await self._uses_containerd())
        layers: list[Sequence[str]] = []
        for item in sorted(listed, key=lambda item: -item.get("Created", 0))[:MAX_INSPECTED]:
            with suppress(EngineError):  # removed meanwhile
                layers.append((await self._inspect(item["Id"]))["RootFS"].get("Layers") or ())
        return layers

    async def load(self, image: Image, blobs: Sequence[Blob], read: ReadBlob) -> None:
        """Load an image from `blobs`."""
        failure: Exception | None = None

        async def body() -> AsyncIterator[bytes]:
            nonlocal failure
            try:
                async with aclosing(pack(image, blobs, read)) as archive:
                    async for data in archive:
                        yield data
            except Exception as error:  # the HTTP client would report it as a failure of the Engine
                failure = error

        try:
            await self._load(image, body())
        except EngineError:
            if failure is None:
                raise
        if failure is not None:
            raise failure
        if set(blobs) != set(image.blobs) and not await self._is_complete(image.id):
            await self.remove(image.id)
            raise EngineError("it has some of the layers only with another compression")

    async def _is_complete(self, image_id: str) -> bool:
        """Return whether the Engine has all of the image.

        The containerd store accepts an image without all of its blobs, and then hides or marks it.
        """
        query = {"filters": json.dumps({"reference": [engine_tag(image_id)]}), "manifests": "1"}
        listed = await self._client.request("GET", "/images/json", query=query) or []
        manifests = [manifest for item in listed for manifest in item.get("Manifests") or ()]
        return bool(listed) and all(manifest.get("Available") for manifest in manifests)

    async def _load(self, image: Image, archive: AsyncIterator[bytes]) -> None:
        headers = {"Content-Type": "application/x-tar"}
        query = {"quiet": 1}
        async with self._client.stream(
            "POST", "/images/load", query=query, headers=headers, upload=archive
        ) as response:
            lines = [line async for line in split_lines(response.content.iter_any()) if line.strip()]
        for message in map(parse_json_line, lines):
            if detail := message.get("errorDetail") or message.get("error"):
                raise EngineError(str(detail.get("message") if isinstance(detail, dict) else detail))
            if str(message.get("stream")).startswith("Error unpacking"):  # containerd tags it nevertheless
                await self.remove(image.id)
                raise EngineError(message["stream"].strip())

    async def remove(self, image_id: str) -> None:
        """Remove a pushed image with the containers of finished tasks on it."""
        tag = engine_tag(image_id)
        filters = json.dumps({"label": [TASK_LABEL], "status": ["exited", "dead"]})
        for container in await self._client.request(
            "GET", "/containers/json", query={"all": 1, "filters": filters}
        ):
            if container["Image"] == tag:
                await self._delete(f"/containers/{container['Id']}", v=1)
        await self._delete(f"/images/{tag}")

    async def _delete(self, path: str, **query: int) -> None:
        try:
            await self._client.request("DELETE", path, query=query)
        except EngineError as error:
            if not error.missing:
                raise

    async def _inspect(self, name: str, **query: int) -> Any:
        return await self._client.request("GET", f"/images/{quote(name, safe='/:@')}/json", query=query)

    async def _list(self, *, pushed_only: bool) -> Any:
        query = {"filters": json.dumps({"reference": [ENGINE_REPOSITORY]})} if pushed_only else None
        return await self._client.request("GET", "/images/json", query=query) or []

    async def _uses_containerd(self) -> bool:
        status = (await self._client.request("GET", "/info")).get("DriverStatus") or ()
        return ["driver-type", "io.containerd.snapshotter.v1"] in status
