"""Records what an image has shipped into a volume, and detects whether tasks have changed it since.

Each shipped entry has a stamp that describes the entry as it was in the image. Each shipped directory also
has a list of its shipped entries. Both are stored as attributes (see attributes.py). Each service has its own
stamps and lists, because services can share a named volume.

Each directory is opened from its parent without following links, and its entries are reached through that
descriptor. A `path` argument is an entry's path within its volume. All functions block, and raise OSError.
"""

import errno
import hashlib
import os
import stat
import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
from msgspec.structs import replace

from swarmpy.adapters.volumes import attributes

_STAMP = "stamp"
_ENTRIES = "entries"
_MAX_ENTRIES, _MAX_SHARED_ENTRIES = 600, 150
"""The most entries that a directory's list may have: in an image's own volume, and in a named volume. On
ext4, a longer list could leave no room for the directory's other attributes, or for other services' lists.
"""

Access = tuple[int, int, int]
"""Owner, group and mode, which includes the file's type."""


class Stamp(msgspec.Struct, frozen=True, array_like=True):
    """Describes an entry as it was in the image. A stamp is small enough to be stored in the inode."""

    access: Access
    size: int = 0
    modified: int = 0
    digest: bytes = b""
    place: int | None = None
    """The checksum of the file's path, which reveals that it was renamed. None for a file with hard links."""

    def matches(self, entry: Path) -> bool:
        """Return whether a file has this content."""
        is_similar = (type_of(entry), entry.lstat().st_size) == (stat.S_IFMT(self.access[2]), self.size)
        return is_similar and _digest(entry) == self.digest


@dataclass(frozen=True, slots=True)
class Stamps:
    """The stamps and other attributes that belong to one service.

    `owner` is the service's name, or "" in a volume that only the image declares.
    """

    owner: str = ""

    def read[T](self, entry: Path, name: str, kind: type[T]) -> T | None:
        """Return one of the owner's attributes."""
        return attributes.read(entry, self._attribute(name), kind)

    def write(self, entry: Path, name: str, value: object) -> None:
        """Set one of the owner's attributes.

        On a file system that does not support attributes, all files count as written.
        """
        attributes.write(entry, self._attribute(name), value)

    def write_list(self, directory: Path, name: str, values: Sequence[object]) -> None:
        """Set an attribute to a list, or to an empty one if that does not fit."""
        try:
            self.write(directory, name, values)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.E2BIG, errno.ERANGE):
                raise
            self.write(directory, name, [])

    def _attribute(self, name: str) -> str:
        return f"{name}.{checksum(self.owner):08x}" if self.owner else name

    def of(self, entry: Path) -> Stamp | None:
        """Return an entry's stamp."""
        return self.read(entry, _STAMP, Stamp)

    def at(self, entry: Path, path: str) -> Stamp | None:
        """Return the stamp of the file at `path`, or None if it has none or a task has moved it there."""
        stamp = self.of(entry)
        return stamp if stamp is not None and stamp.place in (None, checksum(path)) else None

    def put(self, entry: Path, stamp: Stamp | None) -> None:
        """Set or remove an entry's stamp."""
        self.write(entry, _STAMP, stamp)

    def pass_on(self, entry: Path, successor: Path) -> None:
        """Give the file that replaces `entry` the stamps of the other services."""
        for name, stamp in _all_stamps(entry).items():
            if name != self._attribute(_STAMP):
                attributes.write(successor, name, stamp)

    def listed(self, directory: Path) -> set[int]:
        """Return the checksums of a directory's shipped entries."""
        return self.read(directory, _ENTRIES, set[int]) or set()

    def put_entries(self, directory: Path, names: Iterable[str]) -> None:
        """Record a directory's shipped entries.

        If there are too many, an empty list is recorded. Deletions are then not detected, so the next image
        update brings back the entries that tasks have deleted.
        """
        checksums = sorted(map(checksum, names))
        fits = len(checksums) <= (_MAX_SHARED_ENTRIES if self.owner else _MAX_ENTRIES)
        self.write_list(directory, _ENTRIES, checksums if fits else [])

    def stamp_tree(self, source: Path, target: Path, path: str = "") -> None:
        """Stamp the entries of the directory `target` as `source` has them.

        The two may be the same directory. In a named volume, an entry that `target` lacks does not count as
        deleted, because an earlier image may have filled that volume.
        """
        names = names_in(source)
        for name in names:
            shipped = source / name
            with suppress(FileNotFoundError, NotADirectoryError):  # the task has deleted or replaced it
                if is_directory(shipped):
                    with attributes.opened(target / name) as directory:
                        self.stamp_tree(shipped, directory, f"{path}/{name}")
                else:
                    self.put(target / name, _new_stamp(shipped, f"{path}/{name}"))
        self.put(target, Stamp(access_of(source)))
        self.put_entries(target, names & names_in(target) if self.owner else names)

    def is_written(self, directory: Path, path: str = "") -> bool:
        """Return whether a task has added, changed or deleted a file. This reads no file's content."""
        missing = self.listed(directory)
        with os.scandir(directory) as entries:
            for entry in entries:
                missing.discard(checksum(entry.name))
                if self.is_entry_written(directory / entry.name, f"{path}/{entry.name}"):
                    return True
        return bool(missing)

    def is_entry_written(self, entry: Path, path: str) -> bool:
        """Like `is_written`, for an entry of any type.

        A file that matches any service's stamp counts as unwritten, because an image has shipped it.
        """
        try:
            found = entry.lstat()
            if stat.S_ISDIR(found.st_mode):
                with attributes.opened(entry) as directory:
                    return self.is_written(directory, path)
            stamps = (one for one in _all_stamps(entry).values() if one.place in (None, checksum(path)))
        except FileNotFoundError, NotADirectoryError:  # a task has just removed or replaced it
            return True
        if stat.S_ISSOCK(found.st_mode) or stat.S_ISFIFO(found.st_mode):
            return False
        return all((one.size, one.modified) != (found.st_size, found.st_mtime_ns) for one in stamps)


def _all_stamps(entry: Path) -> dict[str, Stamp]:
    """Return the stamps of all services, by attribute."""
    names = (name for name in attributes.names(entry) if name.startswith(_STAMP))
    return {name: stamp for name in names if (stamp := attributes.read(entry, name, Stamp))}


def _new_stamp(entry: Path, path: str) -> Stamp:
    found = entry.lstat()
    stamp = Stamp(access_of(entry), found.st_size, found.st_mtime_ns, _digest(entry))
    return stamp if found.st_nlink > 1 else replace(stamp, place=checksum(path))


def _digest(entry: Path) -> bytes:
    if entry.is_symlink():
        return hashlib.sha256(os.readlink(bytes(entry))).digest()[:16]
    if type_of(entry) != stat.S_IFREG:
        return b""
    with open(os.open(entry, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()[:16]


def checksum(name: str) -> int:
    """Return the number that stands for a name or path."""
    return zlib.crc32(os.fsencode(name))


def names_in(directory: Path) -> set[str]:
    """Return the names of a directory's entries."""
    return {entry.name for entry in directory.iterdir()}


def type_of(entry: Path) -> int:
    """Return the type bits of an entry's mode."""
    return stat.S_IFMT(entry.lstat().st_mode)


def is_directory(entry: Path) -> bool:
    """Return whether an entry is a directory, and not a link to one."""
    return type_of(entry) == stat.S_IFDIR


def access_of(entry: Path) -> Access:
    """Return an entry's owner, group and mode."""
    found = os.stat(entry, follow_symlinks=attributes.is_descriptor(entry))
    return found.st_uid, found.st_gid, found.st_mode
