"""The interface to restic repositories."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.features.snapshots.port.gateway import Gateway
from swarmpy.features.snapshots.port.store import Control
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.model.streams.snapshots import Lock


class ResticError(Exception):
    """A restic command failed. The message is user-facing and holds no credentials.

    `missing` means that the storage has no repository at the location.
    """

    def __init__(self, message: str, *, missing: bool = False) -> None:
        super().__init__(message)
        self.missing = missing


class IncompleteListingError(ResticError):
    """Some of a repository's snapshots, of any host, could not be read. `unreadable` has their IDs."""

    def __init__(self, message: str, readable: Sequence[ResticSnapshot], unreadable: Sequence[str]) -> None:
        super().__init__(message)
        self.readable = readable
        self.unreadable = unreadable


@dataclass(frozen=True, slots=True)
class Saved:
    """A new restic snapshot: its ID or a prefix of that, the bytes of its data, and the bytes added."""

    id: str
    size: int
    added: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredFile:
    """A path in a snapshot. `mode` has the permissions, and the type of a directory or a regular file."""

    mode: int
    uid: int
    gid: int
    size: int
    mtime: int
    """In seconds."""


class Restic(Protocol):
    """Runs restic. All methods raise `ResticError`.

    They remove the locks of this node's ended processes and those older than 30 minutes, and wait a while for
    others.
    """

    @property
    def gateway(self) -> Gateway:
        """The way to the storage for nodes that have no credentials."""

    def in_cluster(self, control: Callable[[], Control]) -> Restic:
        """Return a restic that also reaches the built-in repository, through this manager."""

    async def init(self, repository: Repository) -> None:
        """Create the repository."""

    async def is_local(self, repository: Repository) -> bool:
        """Return whether the location is a path that is not known to be on another machine."""

    async def identify(self, repository: Repository) -> str:
        """Return the repository's ID."""

    async def snapshots(self, repository: Repository, host: str = "") -> list[ResticSnapshot]:
        """List swarmpy's restic snapshots, oldest first: those of one cluster's `host`, or of all.

        The listing is complete. Otherwise this raises, if possible an `IncompleteListingError`.
        """

    async def backup(
        self,
        repository: Repository,
        directory: str,
        entry: str,
        *,
        host: str,
        tags: Sequence[str],
        parent: str = "",
        live: bool = False,
        progress: Callable[[int], None] | None = None,
    ) -> Saved:
        """Store DIRECTORY/ENTRY as /ENTRY. Files that look as in the snapshot `parent` are not read.

        An unreadable file is an error. With `live`, one that vanishes is not. `progress` gets the bytes done.
        Nothing outside ENTRY is read, however it changes while it is `live`.
        """

    async def backup_stream(
        self,
        repository: Repository,
        name: str,
        chunks: AsyncIterator[bytes],
        *,
        host: str,
        tags: Sequence[str],
        time: int = 0,
        background: bool = False,
    ) -> Saved:
        """Store `chunks` as the file /NAME, dated `time` (ns) or now. If `chunks` raises, store nothing.

        `background` is for bulk data, which is stored at low priority, as volumes are.
        """

    async def stat(self, repository: Repository, snapshot: str, path: str) -> StoredFile | None:
        """Describe an absolute path, or return None if the snapshot lacks it. No link is followed."""

    def dump(self, repository: Repository, snapshot: str, path: str) -> AsyncGenerator[bytes]:
        """Yield a file of a snapshot, or a tar archive of what is below a directory.

        An error can follow the last chunk.
        """

    async def restore(self, repository: Repository, snapshot: str, target: str) -> None:
        """Write a volume's files into the directory `target`, as they were and in no more space."""

    async def forget(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Remove snapshots, but not their data. It is an error if one remains."""

    async def prune(self, repository: Repository, *, repack: bool = True) -> None:
        """Remove the data that no snapshot uses. Without `repack`, that needs almost no room."""

    async def rebuild_index(self, repository: Repository) -> None:
        """Make the index list the data that is stored. It does not wait for a lock."""

    async def check(
        self, repository: Repository, progress: Callable[[str], None] = ..., part: tuple[int, int] = (1, 1)
    ) -> None:
        """Check the structure of all snapshots, and read back the n-th of t parts of the data."""

    async def locks(self, repository: Repository) -> list[Lock]:
        """Return the locks that can be read."""

    async def has_ended(self, lock: Lock) -> bool:
        """Return whether a process of this node made the lock, and has ended."""

    async def unlock(self, repository: Repository, lock: Lock) -> None:
        """Remove old locks, and those of one of swarmpy's processes, which must have ended."""

    async def master_key(self, repository: Repository) -> bytes:
        """Return the keys that encrypt the repository, as JSON."""

    async def change_password(self, repository: Repository, new: str) -> None:
        """Replace the repository's password."""

    async def copy(self, repository: Repository, snapshot: str, location: str) -> None:
        """Copy a snapshot to the repository at `location`, which the same credentials open."""

    async def has_duplicates(self, repository: Repository) -> bool:
        """Return whether the index lists a blob more than once."""
