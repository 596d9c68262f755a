"""Manages the Engine's volume that represents a copy: its directory, and the plain files beside it."""

import json
import secrets
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import files
from swarmpy.features.replication.adapter import attributes
from swarmpy.features.replication.port import ReplicaError
from swarmpy.ports import EngineError

COPIED_OUT = "swarmpy-next"
_SET_ASIDE = "swarmpy-plain-"


class EngineDirectories:
    """The requests to the Engine. They raise EngineError or ReplicaError."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client

    async def root(self) -> Path:
        """Return the Engine's data directory, whose disk is the one meant for volumes."""
        return Path((await self._client.request("GET", "/info"))["DockerRootDir"])

    async def find(self, name: str) -> Path | None:
        """Return the directory of a volume, or None if it does not exist."""
        try:
            return _directory(await self._client.request("GET", f"/volumes/{quote(name, safe='')}"))
        except EngineError as error:
            if not error.missing:
                raise
            return None

    async def create(self, name: str, labels: Mapping[str, str]) -> Path:
        """Create a volume unless it exists, and return its directory."""
        body = {"Name": name, "Driver": "local", "Labels": dict(labels)}
        return _directory(await self._client.request("POST", "/volumes/create", body=body))

    async def in_use(self, name: str) -> bool:
        """Return whether a running container has the volume."""
        query = {"filters": json.dumps({"volume": [name]})}
        return bool(await self._client.request("GET", "/containers/json", query=query))

    async def remove(self, name: str) -> None:
        """Remove a volume, unless a container refers to it."""
        try:
            await self._client.request("DELETE", f"/volumes/{quote(name, safe='')}")
        except EngineError as error:
            if not (error.missing or error.conflict):
                raise


def _directory(volume: Mapping[str, Any]) -> Path:
    if volume["Driver"] != "local" or "device" in (volume.get("Options") or {}):
        raise ReplicaError("a volume of that name uses a plugin or a device on this node: remove it there")
    return Path(volume["Mountpoint"])


def set_immutable(directory: Path, *, immutable: bool) -> None:
    """Keep even root from writing to an unmounted directory, where its file system can. Blocks."""
    attributes.change(directory, attributes.IMMUTABLE, on=immutable)


def vacate(directory: Path) -> None:
    """Make an unmounted directory empty and immutable. Its files are set aside. Blocks."""
    if directory.exists() and not files.is_empty(directory):
        directory.rename(directory.with_name(_SET_ASIDE + secrets.token_hex(4)))
    directory.mkdir(exist_ok=True)
    set_immutable(directory, immutable=True)
    files.sync_directory(directory.parent)


def set_aside(directory: Path) -> list[Path]:
    """Return what `vacate` has set aside."""
    try:
        return sorted(directory.parent.glob(f"{_SET_ASIDE}*"))
    except OSError:
        return []


def move_in(directory: Path) -> None:
    """Put the files of COPIED_OUT into the vacant directory, unless that has been done. Blocks."""
    set_immutable(directory, immutable=False)
    with suppress(FileNotFoundError):
        directory.with_name(COPIED_OUT).rename(directory)
    files.sync_directory(directory.parent)
