"""Gets an image's files at the paths of its volumes, and applies them to volumes (see shipped.py).

The files come from a probe: a container that is created from the image, but never started. The Engine copies
the image's files into the probe's new volume. That copy is on the same file system as the other volumes, so
files can be moved from it by renaming.
"""

import asyncio
import json
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import permutations
from pathlib import Path
from weakref import WeakValueDictionary

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import files, folders, shipped
from swarmpy.model.project_mounts import below
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL
from swarmpy.plan.agent.tasks.mounts import VolumeFolders
from swarmpy.ports import EngineError
from swarmpy.ports.volumes import ImagePath

PROBE_LABEL = "io.swarmpy.image-probe"
MAX_REMEMBERED = 256

Operation = Callable[[Path | None, Path, str, str], None]
"""`shipped.adopt` or `shipped.update`."""


class ImageFiles:
    """Applies images' files to volumes. Only one probe container exists at a time."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client
        self._lock = asyncio.Lock()
        self._locks = WeakValueDictionary[Path, asyncio.Lock]()
        """A lock for each volume, because several tasks may start on the same volume at once."""
        self._without_files: set[tuple[str, str]] = set()
        """The (image ID, path) pairs at which an image has no files, so that no probe is needed."""

    async def adopt(self, volume: Path, files_of: ImagePath) -> None:
        """Record an image's files in a volume, once. Raises EngineError or OSError."""
        if await asyncio.to_thread(shipped.image_of, volume, files_of.owner) is None:
            await self._apply(shipped.adopt, volume, files_of)

    async def update(self, name: str, volume: Path, files_of: ImagePath, *, removes: bool) -> None:
        """Give a volume an image's files, unless it has them. Raises EngineError or OSError."""
        is_due = await asyncio.to_thread(shipped.image_of, volume, files_of.owner) != files_of.image_id
        if is_due or (removes and await asyncio.to_thread(shipped.has_leftovers, volume, files_of.owner)):
            update = partial(shipped.update, removes=removes, mount_points=await self._mount_points(name))
            await self._apply(update, volume, files_of)

    async def update_committed(self, volume: Path, wanted: VolumeFolders) -> None:
        """Give a volume a commit's files as if they were an image's. Raises EngineError or OSError."""
        async with self._locks.setdefault(volume, asyncio.Lock()):
            await asyncio.to_thread(folders.update, volume, wanted, await self._mount_points(wanted.volume))

    async def copy_folder(self, volume: Path, files_of: ImagePath, container_id: str) -> None:
        """Replace a volume's files with those that a container has at `files_of.path`.

        Does nothing if a task has written to the volume. The files are read from a commit of the container,
        because an archive of the folder would also contain whatever is mounted inside it. Raises EngineError
        or OSError.
        """
        await self.adopt(volume, files_of)
        if await asyncio.to_thread(shipped.is_written, volume):
            return
        old_image = (await self._client.request("GET", f"/containers/{container_id}/json"))["Image"]
        query = {"container": container_id}
        # Clear these labels, or the probe container would inherit them and be mistaken for the task's.
        body = {"Labels": {CLUSTER_LABEL: "", TASK_LABEL: ""}}
        commit = await self._client.request(
            "POST", "/commit", query=query, body=body, read_timeout=None, slow=True
        )
        try:
            async with self._probe(commit["Id"], files_of.path) as source:
                await asyncio.to_thread(files.replace_directory, source, volume, overwrite=True)
        finally:
            with suppress(EngineError):  # it has no tag, so a prune removes it
                await self._client.request("DELETE", f"/images/{commit['Id']}", query={"noprune": 1})
        await self.adopt(volume, ImagePath(old_image, files_of.path))

    async def _mount_points(self, name: str) -> set[str]:
        """Return the paths within a volume at which running containers have other mounts."""
        query = {"filters": json.dumps({"volume": [name]})}
        found = set()
        for item in await self._client.request("GET", "/containers/json", query=query):
            for outer, inner in permutations(item["Mounts"], 2):
                if outer.get("Name") == name and (path := below(inner["Destination"], outer["Destination"])):
                    found.add(f"/{path}")
        return found

    async def _apply(self, operation: Operation, volume: Path, files_of: ImagePath) -> None:
        """Run `operation` on the volume with the image's files, shielded from cancellation.

        A cancellation would remove the probe container while the thread still reads its files. The thread
        would then conclude that the image lacks those files.
        """
        await asyncio.shield(self._probe_and_apply(operation, volume, files_of))

    async def _probe_and_apply(self, operation: Operation, volume: Path, files_of: ImagePath) -> None:
        image_id, path, owner = files_of
        async with self._locks.setdefault(volume, asyncio.Lock()):
            if (image_id, path) in self._without_files:
                await asyncio.to_thread(operation, None, volume, image_id, owner)
                return
            async with self._probe(image_id, path) as source:
                is_empty = await asyncio.to_thread(files.is_empty, source)
                if is_empty:
                    if len(self._without_files) >= MAX_REMEMBERED:
                        self._without_files.clear()
                    self._without_files.add((image_id, path))
                # The image may have no folder at a named volume's path. The probe's empty folder belongs to
                # root, and the volume must not get that owner.
                found = None if is_empty and owner else source
                await asyncio.to_thread(operation, found, volume, image_id, owner)

    @asynccontextmanager
    async def _probe(self, image_id: str, path: str) -> AsyncIterator[Path]:
        """Yield a copy of the image's files at `path`."""
        name = f"swarmpy-image-probe-{secrets.token_hex(8)}"
        async with self._lock:
            try:
                yield await self._copy(name, image_id, path)
            finally:
                await self._remove(name)

    async def remove_abandoned(self) -> None:
        """Remove the containers of probes that were interrupted."""
        async with self._lock:
            query = {"all": "1", "filters": json.dumps({"label": [PROBE_LABEL]})}
            for item in await self._client.request("GET", "/containers/json", query=query):
                await self._remove(item["Id"])

    async def _copy(self, name: str, image_id: str, path: str) -> Path:
        """Create the container `name`, and return the directory of its volume at `path`."""
        host = {"NetworkMode": "none", "Mounts": [{"Type": "volume", "Target": path}]}
        body = {"Image": image_id, "Entrypoint": ["none"], "Labels": {PROBE_LABEL: ""}, "HostConfig": host}
        await self._client.request(
            "POST", "/containers/create", query={"name": name}, body=body, read_timeout=None, slow=True
        )
        mounts = (await self._client.request("GET", f"/containers/{name}/json"))["Mounts"]
        return next(Path(mount["Source"]) for mount in mounts if mount["Destination"] == path)

    async def _remove(self, container: str) -> None:
        with suppress(EngineError):  # left to the next daemon
            await self._client.request("DELETE", f"/containers/{container}", query={"v": 1, "force": 1})
