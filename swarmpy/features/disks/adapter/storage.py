"""`DockerStorage`: lists and removes the Engine's images and build cache. Nothing is ever forced."""

import json
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.disks.plan.ledger import CacheRecord, EngineImage
from swarmpy.model.images import canonical_name
from swarmpy.model.storage import is_anonymous
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, task_of
from swarmpy.ports import EngineError

TIMEOUT = 120.0
"""The timeout in seconds for a removal, and for listing the build cache.

The listing can be slow, because older Engines measure all volumes for it.
"""


class DockerStorage:
    """Implements `EngineStorage`."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client

    async def images(self, cluster_id: str = "") -> list[EngineImage]:
        """List all images, including the classic builder's intermediate ones."""
        listed = await self._client.request("GET", "/images/json", query={"all": 1}) or ()
        containers: dict[str, list[Any]] = {}
        if cluster_id:
            for container in await self._client.request("GET", "/containers/json", query={"all": 1}) or ():
                containers.setdefault(container["ImageID"], []).append(container)
        return [_image(item, containers.get(item["Id"], ()), cluster_id) for item in listed]

    async def identify(self, reference: str) -> tuple[str, int]:
        """Return an image's ID and creation time."""
        found = await self._inspect(reference)
        return str(found["Id"]), parse_timestamp(str(found.get("Created") or ""))

    async def remove_image(self, image: EngineImage) -> None:
        """Remove an image. The Engine refuses if a container uses it."""
        try:
            tags, digests = _names(await self._inspect(image.id))
        except EngineError as error:
            if error.missing:
                return
            raise
        if not set(tags).issubset(image.tags):
            raise EngineError("it has just been tagged", conflict=True)
        for container_id in image.finished:
            await self._delete(f"/containers/{container_id}")
        names = [*tags, *digests]
        # By ID, the Engine removes only an image with one name.
        for name in [*names[1:], image.id]:
            await self._delete(f"/images/{quote(name, safe='/:@')}", noprune=1)

    async def build_cache(self) -> list[CacheRecord]:
        """List BuildKit's cache."""
        query = {"type": "build-cache"}
        usage = await self._client.request("GET", "/system/df", query=query, read_timeout=TIMEOUT, slow=True)
        return [
            CacheRecord(
                id=str(item["ID"]),
                size=int(item.get("Size") or 0),
                in_use=bool(item.get("InUse")),
                created_at=parse_timestamp(str(item.get("CreatedAt") or "")),
                used_at=parse_timestamp(str(item.get("LastUsedAt") or "")),
            )
            for item in usage.get("BuildCache") or ()
        ]

    async def remove_cache(self, record: CacheRecord) -> bool:
        """Remove one record. The Engine takes only one ID in a filter."""
        query = {"all": "1", "filters": json.dumps({"id": [record.id]})}
        pruned = await self._client.request(
            "POST", "/build/prune", query=query, read_timeout=TIMEOUT, slow=True
        )
        return record.id in (pruned.get("CachesDeleted") or ())

    async def _inspect(self, reference: str) -> Any:
        return await self._client.request("GET", f"/images/{quote(reference, safe='/:@')}/json")

    async def _delete(self, path: str, **query: int) -> None:
        try:
            await self._client.request("DELETE", path, query=query, read_timeout=TIMEOUT, slow=True)
        except EngineError as error:
            if not error.missing:
                raise


def _names(item: Mapping[str, Any]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return an image's tags and its digest references.

    They are told apart by the "@", because the containerd store lists some digest references as tags.
    """
    listed = (*(item.get("RepoTags") or ()), *(item.get("RepoDigests") or ()))
    names = dict.fromkeys(name for name in listed if not name.startswith("<none>"))
    tags = tuple(canonical_name(name) for name in names if "@" not in name)
    return tags, tuple(name for name in names if "@" in name)


def _image(item: Mapping[str, Any], containers: Iterable[Mapping[str, Any]], cluster_id: str) -> EngineImage:
    tags, digests = _names(item)
    finished = {str(container["Id"]): _is_finished_task(container, cluster_id) for container in containers}
    return EngineImage(
        id=str(item["Id"]),
        tags=tags,
        digests=digests,
        size=int(item.get("Size") or 0),
        created_at=int(item.get("Created") or 0) * 10**9,
        parent=str(item.get("ParentId") or ""),
        in_use=not all(finished.values()),
        finished=tuple(key for key, is_finished in finished.items() if is_finished),
    )


def _is_finished_task(container: Mapping[str, Any], cluster_id: str) -> bool:
    """Return whether the container is a stopped task of this cluster that cleanup may remove.

    The name is checked too, because a container inherits the labels of an image committed from a task.

    A container with an anonymous volume is left to the task history, which removes both together.
    """
    volumes = (mount.get("Name") or "" for mount in container.get("Mounts") or ())
    labels = container.get("Labels") or {}
    names = container.get("Names") or ()
    return (
        container.get("State") in ("exited", "dead")
        and labels.get(CLUSTER_LABEL) == cluster_id
        and any(name.endswith(f".{task_of(name.lstrip('/'), labels)}") for name in names)
        and not any(map(is_anonymous, volumes))
    )
