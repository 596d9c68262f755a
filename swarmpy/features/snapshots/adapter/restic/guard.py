"""What a node may do in the repository of one grant. Every request of restic's REST protocol passes here.

| Files | To add a snapshot | To restore one |
|---|---|---|
| `config`, `index` | Read; add to `index` | Read; damaged index files are not listed |
| `keys` | Only a key for this grant's password shows, which is never stored | The same |
| `snapshots` | Read and add | Read the one |
| `data` | Add; read the packs of directory listings, which restic compares the volume with | Read |
| `locks` | Read and add; remove those that it added | Nothing shows |
"""

import asyncio
import hashlib
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from http import HTTPStatus
from typing import IO

import msgspec

from swarmpy.features.snapshots.adapter.restic.keys import HEADER_LENGTH_BYTES, MasterKey
from swarmpy.features.snapshots.adapter.restic.relay import FINAL
from swarmpy.features.snapshots.adapter.restic.storage import Storage
from swarmpy.features.snapshots.port.gateway import Access, Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import Repository

MAX_HEADER_BYTES = 17 << 20
"""restic's own limit for a pack's header."""
MAX_LOCKS = 16
_PATH = re.compile(r"config|(?P<kind>data|index|keys|locks|snapshots)/(?P<name>[0-9a-f]{64})?")
_RANGE = re.compile(r"|bytes=[0-9]{1,12}-[0-9]{0,12}")


@dataclass(frozen=True, slots=True)
class Upload:
    """A request's whole body, and its SHA-256."""

    file: IO[bytes]
    digest: str


@dataclass(frozen=True, slots=True)
class Reply:
    """`size` is the length of the content, also for HEAD, or None if that is not known."""

    status: int
    size: int | None = 0
    content: bytes | AsyncIterator[bytes] = b""


OK, FORBIDDEN, NOT_FOUND = Reply(HTTPStatus.OK), Reply(HTTPStatus.FORBIDDEN), Reply(HTTPStatus.NOT_FOUND)


def _small(content: bytes) -> Reply:
    return Reply(HTTPStatus.OK, len(content), content)


def _listing(sizes: dict[str, int]) -> Reply:
    return _small(msgspec.json.encode([{"name": name, "size": size} for name, size in sizes.items()]))


class Guard:
    """Enforces one grant, which the node finds at `location`. `open_repository` runs at the first request."""

    def __init__(
        self,
        grant: Grant,
        location: str,
        open_repository: Callable[[Grant], Awaitable[tuple[Storage, MasterKey]]],
    ) -> None:
        self.access = Access(Repository(location=location, password=secrets.token_hex()))
        self.failure = Reply(FINAL if grant.storage.is_built_in else HTTPStatus.INTERNAL_SERVER_ERROR)
        """The reply if the storage fails. The built-in one has no room, or asks a failed node no further."""
        self._grant = grant
        self._open_repository = open_repository
        self._opening = asyncio.Lock()
        self._opened: tuple[Storage, MasterKey] | None = None
        self._has_tried = False
        self._key_file = b""
        self._locks: set[str] = set()
        self._tree_packs: set[str] = set()

    @asynccontextmanager
    async def answer(
        self, method: str, path: str, byte_range: str, upload: Upload | None
    ) -> AsyncIterator[Reply]:
        """Carry a request out, if it is allowed. The reply's content can be read within the block."""
        found = _PATH.fullmatch(path)
        if found is None or not _RANGE.fullmatch(byte_range) or (opened := await self._open()) is None:
            yield FORBIDDEN
            return
        server = opened[0]
        stored = f"{self._grant.directory}/{path}"
        kind = found["kind"] or path
        name = found["name"] or ""
        if method not in ("GET", "HEAD"):
            yield await self._change(server, method, kind, name, upload)
        elif reply := await self._instead_of_reading(*opened, method, kind, name):
            yield reply
        else:
            async with server.download(method, stored, byte_range) as got:
                yield NOT_FOUND if got is None else Reply(*got)

    async def close(self) -> None:
        """Remove the node's locks. It can write nothing more, whether or not its restic has ended."""
        if self._opened is not None:
            for name in sorted(self._locks):
                await self._opened[0].remove(f"{self._grant.directory}/locks/{name}")

    async def _open(self) -> tuple[Storage, MasterKey] | None:
        async with self._opening:
            if not self._has_tried:
                self._has_tried = True
                try:
                    self._opened = await self._open_repository(self._grant)
                except ResticError as error:
                    self.access.error = str(error)
                else:
                    self._key_file = self._opened[1].key_file(self.access.repository.password)
        return self._opened

    async def _change(
        self, server: Storage, method: str, kind: str, name: str, upload: Upload | None
    ) -> Reply:
        """Serve a node's write request. The node may only add files and remove its own locks.

        A file is named after its hash, so not even a failed test for its existence lets it be changed.
        """
        path = f"{self._grant.directory}/{kind}/{name}"
        if method == "DELETE" and kind == "locks" and name in self._locks:
            await server.remove(path)
            self._locks.discard(name)
            return OK
        if method != "POST" or self._grant.restore or kind == "keys":
            return FORBIDDEN
        if upload is None or upload.digest != name or (kind == "locks" and len(self._locks) >= MAX_LOCKS):
            return FORBIDDEN
        if await server.size(path) == upload.file.tell():
            return OK  # an earlier attempt has stored it
        if kind == "locks":
            self._locks.add(name)
        upload.file.seek(0)
        await server.write(path, upload.file)
        return OK

    async def _instead_of_reading(
        self, server: Storage, key: MasterKey, method: str, kind: str, name: str
    ) -> Reply | None:
        """Return the reply to a read that does not go to the storage, or else None."""
        wanted = self._grant.restore
        if kind == "keys":  # a stored key would let the node guess the cluster's password at leisure
            own = hashlib.sha256(self._key_file).hexdigest()
            if not name:
                return _listing({own: len(self._key_file)})
            return _small(self._key_file) if name == own else NOT_FOUND
        if kind == "index" and not name and self._grant.hidden_indexes:
            sizes = await server.sizes(f"{self._grant.directory}/index")
            return _listing({file: sizes[file] for file in sorted(sizes.keys() - self._grant.hidden_indexes)})
        if wanted and kind == "locks":
            return NOT_FOUND if name else _listing({})
        if wanted and kind == "snapshots" and name != wanted:
            if name:
                return NOT_FOUND
            size = await server.size(f"{self._grant.directory}/snapshots/{wanted}")
            return _listing({} if size is None else {wanted: size})
        if not wanted and kind == "data" and name and method == "GET":
            return None if await self._holds_trees(server, key, name) else FORBIDDEN
        return None

    async def _holds_trees(self, server: Storage, key: MasterKey, name: str) -> bool:
        """Return whether a pack holds only directory trees, and no file content.

        The pack's own header decides. The node could add an index that says otherwise.
        """
        path = f"{self._grant.directory}/data/{name}"
        if name not in self._tree_packs and (end := (await server.size(path) or 0) - HEADER_LENGTH_BYTES) > 0:
            length = int.from_bytes(await server.read(path, f"bytes={end}-") or b"", "little")
            if 0 < length <= min(end, MAX_HEADER_BYTES):
                header = await server.read(path, f"bytes={end - length}-{end - 1}")
                if key.lists_only_trees(header or b""):
                    self._tree_packs.add(name)
        return name in self._tree_packs
