"""Finds what interrupted writes have left in a repository, and moves it out of restic's way.

A server that loses power can cut a file short, and so can an interrupted write under its final name. restic
fails on any index, snapshot or lock that it cannot read. It ignores half a pack, which no index lists.
"""

import hashlib
import logging
import secrets
from collections import defaultdict
from posixpath import join

from swarmpy.features.snapshots.adapter.restic.rclone import MAX_SFTP_REQUESTS, UPLOADS
from swarmpy.features.snapshots.adapter.restic.storage import Storage
from swarmpy.model.snapshots import RESTIC_ID
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

DAMAGED = "damaged"
"""The directory of a repository in which files are set aside. Nothing in it is ever deleted."""
AWAITING_REBUILD = f"{DAMAGED}/awaiting-rebuild"
"""The directory that keeps damaged index files until the index is rebuilt, so that an interrupted repair is
resumed.
"""


class Scanner:
    """Compares files with the SHA-256 that they are named after. An intact file is read only once."""

    def __init__(self) -> None:
        self._intact = defaultdict[tuple[str, str], set[tuple[str, int]]](set)
        """Names and sizes, by storage and directory."""

    async def damaged(self, server: Storage, directory: str) -> list[str]:
        """Return the names of the damaged files in a directory. Raises ResticError."""
        sizes = await server.sizes(directory)
        listed = {(name, size) for name, size in sizes.items() if RESTIC_ID.fullmatch(name)}
        intact = self._intact[server.location, directory]
        intact &= listed
        unread = listed - intact
        found = []

        async def read() -> None:
            while unread:
                name, size = unread.pop()
                digest = await _digest(server, join(directory, name), size)
                if digest == name:
                    intact.add((name, size))
                elif digest is not None:
                    found.append(name)

        try:
            async with TaskGroup() as readers:
                for _ in range(MAX_SFTP_REQUESTS):
                    readers.create_task(read())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return sorted(found)


async def _digest(server: Storage, path: str, size: int) -> str | None:
    """Return a file's SHA-256, or None if the file is gone or its size has changed since the listing.

    Neither of those cases proves that the file is damaged.
    """
    digest = hashlib.sha256()
    received = 0
    async with server.download("GET", path) as reply:
        if reply is None:
            return None
        async for data in reply.chunks:
            digest.update(data)
            received += len(data)
    return digest.hexdigest() if received == size else None


async def set_aside_damaged(server: Storage, scanner: Scanner, directory: str) -> None:
    """Move a repository's damaged files away, and delete its unfinished uploads."""
    places = {"locks": f"{DAMAGED}/locks", "snapshots": f"{DAMAGED}/snapshots", "index": AWAITING_REBUILD}
    for kind, place in places.items():
        for name in await scanner.damaged(server, join(directory, kind)):
            await server.move(join(directory, kind, name), join(directory, place, name))
            logger.warning("damaged repository file set aside: file=%s", join(directory, kind, name))
    for name in await server.sizes(join(directory, UPLOADS)):
        await server.remove(join(directory, UPLOADS, name))


async def needs_rebuild(server: Storage, directory: str) -> bool:
    """Return whether an index file was set aside since the repository's index was last rebuilt."""
    return bool(await server.sizes(join(directory, AWAITING_REBUILD)))


async def record_rebuild(server: Storage, directory: str) -> None:
    """Record that the repository's index has been rebuilt."""
    for name in await server.sizes(join(directory, AWAITING_REBUILD)):
        await server.move(join(directory, AWAITING_REBUILD, name), join(directory, DAMAGED, "index", name))


async def set_aside_unused_keys(server: Storage, directory: str) -> None:
    """Set aside the keys and `config` of a half-created repository, so that it can be created again.

    Nothing is moved if anything was ever stored in the repository.

    `restic init` writes a key and then `config`. If it ends between them, recent versions refuse to run
    again. Older ones add a second key, and then fail whenever they try the first.
    """
    keys = [
        f"keys/{name}" for name in await server.sizes(join(directory, "keys")) if RESTIC_ID.fullmatch(name)
    ]
    if not keys:
        return
    for kind in ("snapshots", "index", "data"):
        if await server.sizes(join(directory, kind)):
            return
    place = join(directory, DAMAGED, f"init-{secrets.token_hex(4)}")
    if await server.size(join(directory, "config")) is not None:
        await server.move(join(directory, "config"), join(place, "config"))
    for key in keys:
        await server.move(join(directory, key), join(place, key))
    logger.warning("unfinished repository set aside: directory=%s", place)
