"""Serves `STORE`: this node's files of the built-in repository, which it cannot decrypt."""

import asyncio
import errno

import msgspec

from swarmpy.features.snapshots.plan.placement import LIFETIME
from swarmpy.features.snapshots.port.store import StoredFiles
from swarmpy.features.snapshots.streams.store_link import receive_content, send_content
from swarmpy.model import decoding
from swarmpy.model.streams.snapshot_store import PATH, SHARE, Copy, File, Holding, Refusal, Request
from swarmpy.ports import Channel, Clock


class Holder:
    """Serves all managers' streams."""

    def __init__(self, files: StoredFiles, cluster_id: str, clock: Clock) -> None:
        self._files = files
        self._cluster_id = cluster_id
        self._clock = clock
        self._changing = asyncio.Lock()
        self._used: int | None = None
        """The bytes of the cluster's files, or None if they must be counted again."""
        self._newest_version = 0
        self._refused: dict[str, Refusal] = {}

    async def serve(self, channel: Channel) -> None:
        """Answer requests until the stream ends."""
        while True:
            request = decoding.convert(await channel.recv(), Request)
            content = await receive_content(channel, await channel.recv())
            try:
                answer = await asyncio.shield(self._answer(request, content))  # its thread would go on
            except FileNotFoundError:
                await channel.send({"missing" if request.action == "read" else "failed": "a folder is gone"})
            except OSError as error:
                await channel.send({"failed": error.strerror})
            else:
                await send_content(channel, answer)

    async def _answer(self, request: Request, content: bytes) -> bytes:
        relative = f"{request.directory}/{request.name or 'config'}".removeprefix("/")
        if not PATH.fullmatch(relative):
            raise OSError(errno.EINVAL, "not a file of a repository")
        path = f"{self._cluster_id}/{relative}"
        if request.action == "read":
            return await self._files.read(path)
        if request.action == "list":
            return msgspec.json.encode(await self._files.list(path))
        async with self._changing:
            if request.action == "survey":
                return msgspec.json.encode(await self._survey(request))
            if request.action == "write":
                await self._write(request, path, content)
            elif request.action == "remove":
                size = await self._files.remove(path)  # each restic command removes its lock
                if self._used is not None:
                    self._used -= size
            else:
                await self._erase(request)
        return b""

    async def _directories(self) -> dict[str, dict[str, File]]:
        """Return the files by directory, and count their bytes."""
        files = await self._files.list(self._cluster_id)
        self._used = sum(file.size for file in files.values())
        found: dict[str, dict[str, File]] = {}
        for path, file in files.items():
            if parts := PATH.fullmatch(path):
                found.setdefault(parts["directory"] or "", {})[parts["name"]] = file
        return found

    async def _holding(self, request: Request, copies: dict[str, Copy]) -> Holding:
        if self._used is None:
            self._used = sum(file.size for file in (await self._files.list(self._cluster_id)).values())
        capacity, free = await self._files.space()
        below_threshold = self._used + free - capacity * (100 - request.threshold) // 100
        limit = max(0, min(capacity * request.share // 100, below_threshold))
        return Holding(copies=copies, limit=limit, capacity=capacity, free=free, refused=self._refused)

    async def _survey(self, request: Request) -> Holding:
        await self._remove_former_clusters()
        copies = {}
        for directory, files in (await self._directories()).items():
            copy = copies[directory] = Copy(has_config="config" in files)
            for name, file in files.items():
                kind, _, key = name.partition("/")
                copy.locked |= kind == "locks"
                copy.size += 0 if kind == "locks" else file.size
                if kind == "snapshots":
                    copy.snapshots[key] = file.time
        return await self._holding(request, copies)

    async def _remove_former_clusters(self) -> None:
        """Remove what the node has kept from clusters that it left, once all of that has expired."""
        everything = await self._files.list("")
        former = {key: file for key, file in everything.items() if not key.startswith(f"{self._cluster_id}/")}
        if all(file.time < self._clock.now() - LIFETIME for file in former.values()):
            for path in former:
                await self._files.remove(path)

    async def _write(self, request: Request, path: str, content: bytes) -> None:
        self._newest_version = max(self._newest_version, request.version)
        holding = await self._holding(request, {})
        used = (self._used or 0) + len(content)
        if request.added == len(content):  # another upload begins
            self._refused.pop(request.directory, None)
        limit = min(holding.limit, used - request.added + holding.capacity * SHARE // 100)
        if used > limit:
            if request.added:
                self._refused[request.directory] = Refusal(request.added, limit)
            raise OSError(
                errno.ENOSPC,
                f"no room: snapshots may take {limit >> 20:,} MiB of its disk; free some space, "
                "add a node, or configure a repository",
            )
        await self._files.write(path, content)
        self._used = used

    async def _erase(self, request: Request) -> None:
        """Remove a directory's files. `config` goes first, so that the rest is never taken for a copy."""
        if request.version < self._newest_version:
            raise OSError(errno.EAGAIN, "it was written to meanwhile")
        names = (await self._directories()).get(request.directory, {})
        self._used = None
        for name in sorted(names, key=lambda name: name != "config"):
            await self._files.remove("/".join(filter(None, (self._cluster_id, request.directory, name))))
