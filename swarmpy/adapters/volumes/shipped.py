"""Updates the files that an image has shipped into a volume, without touching what tasks have changed.

Each shipped entry has a stamp that says how the image had it, and each shipped directory lists its shipped
entries. Both are extended attributes, so they follow the files through moves, checkpoints and exports. They
are in the `trusted` namespace, which containers can neither see nor write.

A task may put a link anywhere, at any time. So each directory is opened from its parent without following
links, and its entries are reached through that descriptor. All functions block, and raise OSError.
"""

import errno
import hashlib
import os
import stat
import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import cast

import msgspec
from msgspec.structs import replace

from swarmpy.adapters.volumes import files
from swarmpy.model import decoding

_DESCRIPTORS = Path("/proc/self/fd")
_STAMP = "trusted.swarmpy.stamp"
_ENTRIES = "trusted.swarmpy.entries"
_IMAGE = "trusted.swarmpy.image"
_KEPT_KEYS = "trusted.swarmpy.keys"
_KEY_PATTERNS = ("*.key", "*.pem", "secret*")
_MAX_NAMED_KEYS = 16
_DATABASE_MARKERS = ("PG_VERSION", "ibdata1", "WiredTiger")
"""Identify the directories of PostgreSQL, MySQL and MongoDB, whose files are valid only together."""
_SQLITE_JOURNALS = ("-wal", "-journal")
"""Suffixes of the files that hold changes to a database which may itself look unchanged."""

_Access = tuple[int, int, int]
"""Owner, group and mode, which includes the file's type."""


class _Stamp(msgspec.Struct, frozen=True, array_like=True):
    """How an image had an entry. It is small enough to be stored in the inode."""

    access: _Access
    size: int = 0
    modified: int = 0
    digest: bytes = b""
    place: int | None = None
    """The checksum of its path, which tells a renamed file. None for a file with several names."""


def image_of(volume: Path) -> str | None:
    """Return the ID of the image that the volume is up to date with: "" during an update, and None before the
    volume was adopted.
    """
    return _read(volume, _IMAGE, str)


def adopt(source: Path | None, volume: Path, image_id: str) -> None:
    """Stamp a volume that the Engine has filled from an image. Its task may be running, and may have changed
    it. `source` is a copy of the image's files, or None if it has none.
    """
    if source is not None:
        _stamp_tree(source, volume, "")
    _write(volume, _IMAGE, image_id)


def update(source: Path | None, volume: Path, image_id: str) -> None:
    """Give a volume that no task uses the files of another image. This consumes `source`.

    Each step is atomic. After an interruption, an update to any image gives the right result. In a volume
    with data, keys stay: a Dockerfile may generate new ones in each build, and the data needs the first.
    """
    keys = list[str]() if is_written(volume) else None
    if source is not None:
        _stamp_tree(source, source, "")
        files.sync_file_system(source)  # else a power loss could leave a file that looks changed
    _write(volume, _IMAGE, "")
    _update_directory(source, volume, "", keys)
    if keys or kept_keys(volume):
        _write_list(volume, _KEPT_KEYS, sorted(keys or ())[:_MAX_NAMED_KEYS])
    _write(volume, _IMAGE, image_id)


def kept_keys(volume: Path) -> tuple[str, ...]:
    """Return the paths within the volume of the keys that its last update did not replace or remove."""
    return tuple(_read(volume, _KEPT_KEYS, list[str]) or ())


def is_written(directory: Path, path: str = "") -> bool:
    """Return whether a task has added, changed or deleted a file. This reads no file's content.

    `path` is that of the directory within its volume.
    """
    missing = _listed(directory)
    with os.scandir(directory) as entries:
        for entry in entries:
            missing.discard(_checksum(entry.name))
            if _is_entry_written(directory / entry.name, f"{path}/{entry.name}"):
                return True
    return bool(missing)


def _is_entry_written(entry: Path, path: str) -> bool:
    found = entry.lstat()
    if stat.S_ISDIR(found.st_mode):
        with _opened(entry) as directory:
            return is_written(directory, path)
    if stat.S_ISSOCK(found.st_mode) or stat.S_ISFIFO(found.st_mode):
        return False
    stamp = _stamp_at(entry, path)
    return stamp is None or (stamp.size, stamp.modified) != (found.st_size, found.st_mtime_ns)


def _stamp_tree(source: Path, target: Path, path: str) -> None:
    """Record in the directory `target` what `source` holds. They may be the same."""
    names = _names(source)
    for name in names:
        shipped = source / name
        with suppress(FileNotFoundError, NotADirectoryError):  # the task has deleted or replaced it
            if _is_directory(shipped):
                with _opened(target / name) as directory:
                    _stamp_tree(shipped, directory, f"{path}/{name}")
            else:
                _write(target / name, _STAMP, _new_stamp(shipped, f"{path}/{name}"))
    _write(target, _STAMP, _Stamp(_access(source)))
    _list(target, names)


def _update_directory(source: Path | None, directory: Path, path: str, keys: list[str] | None) -> None:
    """Update a directory. `source` is None if the new image lacks it.

    `keys` collects the keys that stay although the image differs. With None, they are files like any other.
    """
    present = _names(directory)
    if present.intersection(_DATABASE_MARKERS) and is_written(directory, path):
        return
    wanted = _names(source) if source else set()
    listed = _listed(directory)
    deleted = {name for name in wanted - present if _checksum(name) in listed}
    _list(directory, deleted)  # what this update removes must not look deleted by a task if it is cut short
    for name in sorted((present | wanted) - deleted):
        shipped = source / name if source and name in wanted else None
        if keys is not None and name in present and _is_key(directory / name, present):
            if _is_outdated(shipped, directory / name, f"{path}/{name}"):
                keys.append(os.fsencode(f"{path}/{name}").decode(errors="replace"))
        elif name in present:
            has_journal = any(name + suffix in present for suffix in _SQLITE_JOURNALS)
            if not (has_journal and _has_changes_in_journal(directory, name, path)):
                _update_entry(shipped, directory / name, f"{path}/{name}", keys)
        if shipped and os.path.lexists(shipped) and not os.path.lexists(directory / name):
            shipped.rename(directory / name)
    _list(directory, wanted)
    if source is not None:
        stamp = _read(directory, _STAMP, _Stamp)
        if stamp is not None and stamp.access == _access(directory):
            _set_access(directory, _access(source))
        _write(directory, _STAMP, _Stamp(_access(source)))


def _is_key(entry: Path, siblings: set[str]) -> bool:
    """Return whether a file is named like a key, or like the certificate or public half of one beside it."""
    names = {entry.name}
    if entry.suffix in (".crt", ".pub"):
        names |= siblings & {entry.stem, f"{entry.stem}.key", f"{entry.stem}.pem"}
    is_named = any(fnmatchcase(name.lower(), pattern) for name in names for pattern in _KEY_PATTERNS)
    return is_named and not _is_directory(entry)


def _is_outdated(shipped: Path | None, entry: Path, path: str) -> bool:
    """Return whether a file is as an earlier image had it, and the new one lacks it or has other content."""
    stamp = _stamp_at(entry, path)
    if stamp is None or not _matches(entry, stamp):
        return False
    return shipped is None or _digest(shipped) != stamp.digest


def _has_changes_in_journal(directory: Path, name: str, path: str) -> bool:
    journals = (directory / (name + suffix) for suffix in _SQLITE_JOURNALS)
    return any(os.path.lexists(one) and _is_entry_written(one, f"{path}/{one.name}") for one in journals)


def _update_entry(shipped: Path | None, entry: Path, path: str, keys: list[str] | None) -> None:
    """Replace or remove an entry, as far as no task has changed it. `shipped` is the new image's."""
    if _is_directory(entry):
        source = shipped if shipped and _is_directory(shipped) else None
        if source is None and _read(entry, _STAMP, _Stamp) is None:
            return  # a task made it
        with _opened(entry) as directory:
            _update_directory(source, directory, path, keys)
            is_empty = files.is_empty(directory)
        if source is None and is_empty:
            entry.rmdir()
        return
    stamp = _stamp_at(entry, path)
    is_unchanged = stamp is not None and _matches(entry, stamp)
    if shipped is None or _is_directory(shipped):
        if is_unchanged:
            entry.unlink()
    elif stamp is not None and is_unchanged:
        _replace(shipped, entry, stamp)
    else:
        _write(entry, _STAMP, _read(shipped, _STAMP, _Stamp))  # it follows the image again once they agree


def _replace(shipped: Path, entry: Path, old: _Stamp) -> None:
    """Put a new version in the place of an unchanged file, with the owner and mode that a task gave that.

    New content gets the present time, because caches such as Python's bytecode go by that.
    """
    if _access(entry) != old.access and _type(entry) == _type(shipped):
        _set_access(shipped, _access(entry))
    if new := _read(shipped, _STAMP, _Stamp):
        modified = old.modified if new.digest == old.digest else time.time_ns()
        os.utime(shipped, ns=(modified, modified), follow_symlinks=False)
        _write(shipped, _STAMP, replace(new, modified=shipped.lstat().st_mtime_ns))
    shipped.rename(entry)


def _new_stamp(entry: Path, path: str) -> _Stamp:
    found = entry.lstat()
    stamp = _Stamp(_access(entry), found.st_size, found.st_mtime_ns, _digest(entry))
    return stamp if found.st_nlink > 1 else replace(stamp, place=_checksum(path))


def _stamp_at(entry: Path, path: str) -> _Stamp | None:
    """Return a file's stamp, unless a task has moved it to `path`."""
    stamp = _read(entry, _STAMP, _Stamp)
    return stamp if stamp is not None and stamp.place in (None, _checksum(path)) else None


def _matches(entry: Path, stamp: _Stamp) -> bool:
    is_similar = (_type(entry), entry.lstat().st_size) == (stat.S_IFMT(stamp.access[2]), stamp.size)
    return is_similar and _digest(entry) == stamp.digest


def _digest(entry: Path) -> bytes:
    if entry.is_symlink():
        return hashlib.sha256(os.readlink(bytes(entry))).digest()[:16]
    if _type(entry) != stat.S_IFREG:
        return b""
    with open(os.open(entry, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()[:16]


def _listed(directory: Path) -> set[int]:
    return _read(directory, _ENTRIES, set[int]) or set()


def _list(directory: Path, names: Iterable[str]) -> None:
    """Record a directory's shipped entries. If they do not fit, the next image restores deleted ones."""
    _write_list(directory, _ENTRIES, sorted(map(_checksum, names)))


def _write_list(directory: Path, attribute: str, values: Sequence[object]) -> None:
    """Set an attribute to a list, or to an empty one if that does not fit."""
    try:
        _write(directory, attribute, values)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.E2BIG, errno.ERANGE):
            raise
        _write(directory, attribute, [])


def _checksum(name: str) -> int:
    return zlib.crc32(os.fsencode(name))


def _names(directory: Path) -> set[str]:
    return {entry.name for entry in directory.iterdir()}


def _type(entry: Path) -> int:
    return stat.S_IFMT(entry.lstat().st_mode)


def _is_directory(entry: Path) -> bool:
    return _type(entry) == stat.S_IFDIR


def _access(entry: Path) -> _Access:
    found = os.stat(entry, follow_symlinks=_is_descriptor(entry))
    return found.st_uid, found.st_gid, found.st_mode


def _set_access(entry: Path, access: _Access) -> None:
    uid, gid, mode = access
    os.chown(entry, uid, gid, follow_symlinks=_is_descriptor(entry))
    if not stat.S_ISLNK(mode):
        entry.chmod(stat.S_IMODE(mode))


@contextmanager
def _opened(directory: Path) -> Iterator[Path]:
    """Yield a path that keeps leading to this directory. Raises NotADirectoryError for a link."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield _DESCRIPTORS / str(descriptor)
    finally:
        os.close(descriptor)


def _is_descriptor(path: Path) -> bool:
    """Return whether a path is from `_opened`. These are the only links that are followed."""
    return path.parent == _DESCRIPTORS


def _read[T](entry: Path, attribute: str, kind: type[T]) -> T | None:
    try:
        value = os.getxattr(entry, attribute, follow_symlinks=_is_descriptor(entry))
        return cast(T, decoding.from_msgpack(value, kind))
    except msgspec.DecodeError:  # an imported archive can set any attribute
        return None
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP):
            return None
        raise


def _write(entry: Path, attribute: str, value: object) -> None:
    """Set an attribute. On a file system that has none, all files count as written by a task."""
    try:
        os.setxattr(entry, attribute, msgspec.msgpack.encode(value), follow_symlinks=_is_descriptor(entry))
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
