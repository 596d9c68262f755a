"""Gets an image's files at the paths of its volumes, and applies them to volumes (see shipped.py).

The Engine copies those files into the volumes of a new container, which need not run. That copy is on the
volumes' file system, so files can be renamed from it.
"""

import asyncio
import json
import secrets
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import files, shipped
from swarmpy.ports import EngineError

PROBE_LABEL = "io.swarmpy.image-probe"
MAX_REMEMBERED = 256

Operation = Callable[[Path | None, Path, str], None]
"""`shipped.adopt` or `shipped.update`."""


class ImageFiles:
    """Probes one image at a time."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client
        self._lock = asyncio.Lock()
        self._without_files: set[tuple[str, str]] = set()
        """(image ID, path) for which no probe is needed."""

    async def adopt(self, image_id: str, path: str, volume: Path) -> None:
        """Record the image's files at `path` in a volume, once. Raises EngineError or OSError."""
        if await asyncio.to_thread(shipped.image_of, volume) is None:
            await self._apply(shipped.adopt, image_id, path, volume)

    async def update(self, image_id: str, path: str, volume: Path) -> None:
        """Give a volume the image's files at `path`, unless it has them. Raises EngineError or OSError."""
        if await asyncio.to_thread(shipped.image_of, volume) != image_id:
            await self._apply(shipped.update, image_id, path, volume)

    async def _apply(self, operation: Operation, image_id: str, path: str, volume: Path) -> None:
        if (image_id, path) in self._without_files:
            await asyncio.to_thread(operation, None, volume, image_id)
            return
        name = f"swarmpy-image-probe-{secrets.token_hex(8)}"
        async with self._lock:
            try:
                source = await self._copy(name, image_id, path)
                if await asyncio.to_thread(files.is_empty, source):
                    if len(self._without_files) >= MAX_REMEMBERED:
                        self._without_files.clear()
                    self._without_files.add((image_id, path))
                await asyncio.to_thread(operation, source, volume, image_id)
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
