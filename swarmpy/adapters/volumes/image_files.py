"""Finds out whether an image has files at given paths.

The Engine has no request for that. It does copy them into the volumes of a new container, which need not run.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import files
from swarmpy.ports import EngineError

PROBE_LABEL = "io.swarmpy.image-probe"
MAX_REMEMBERED = 256
"""Answers that are cached."""


class ImageFiles:
    """Probes each image once."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client
        self._lock = asyncio.Lock()
        self._known: dict[tuple[str, tuple[str, ...]], frozenset[str]] = {}

    async def shipped_paths(self, image: str, paths: tuple[str, ...]) -> frozenset[str]:
        """Return those of `paths` below which the image has content. Raises EngineError or OSError."""
        image_id = (await self._client.request("GET", f"/images/{quote(image, safe='/:@')}/json"))["Id"]
        if (shipped := self._known.get((image_id, paths))) is not None:
            return shipped
        async with self._lock:
            if (image_id, paths) not in self._known:
                if len(self._known) >= MAX_REMEMBERED:
                    self._known.clear()
                self._known[image_id, paths] = await self._probe(image_id, paths)
            return self._known[image_id, paths]

    async def remove_abandoned(self) -> None:
        """Remove the containers of probes that were interrupted."""
        async with self._lock:
            query = {"all": "1", "filters": json.dumps({"label": [PROBE_LABEL]})}
            for item in await self._client.request("GET", "/containers/json", query=query):
                await self._remove(item["Id"])

    async def _probe(self, image_id: str, paths: tuple[str, ...]) -> frozenset[str]:
        name = f"swarmpy-image-probe-{secrets.token_hex(8)}"
        host = {"NetworkMode": "none", "Mounts": [{"Type": "volume", "Target": path} for path in paths]}
        body = {"Image": image_id, "Entrypoint": ["none"], "Labels": {PROBE_LABEL: ""}, "HostConfig": host}
        try:
            await self._client.request(
                "POST", "/containers/create", query={"name": name}, body=body, read_timeout=None, slow=True
            )
            mounts = (await self._client.request("GET", f"/containers/{name}/json"))["Mounts"]
            shipped = set()
            for mount in (item for item in mounts if item["Destination"] in paths):
                if await asyncio.to_thread(files.has_content, Path(mount["Source"])):
                    shipped.add(mount["Destination"])
            return frozenset(shipped)
        finally:
            await self._remove(name)

    async def _remove(self, container: str) -> None:
        with suppress(EngineError):  # left to the next daemon
            await self._client.request("DELETE", f"/containers/{container}", query={"v": 1, "force": 1})
