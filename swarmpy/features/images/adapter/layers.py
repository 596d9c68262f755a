"""Compares the files of two stored images, by reading the layers that they do not share.

A layer is untrusted. Nothing is extracted, and time and memory are bounded. All functions block.
"""

import gzip
import hashlib
import io
import posixpath
import tarfile
import time
import zlib
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import IO

from swarmpy.model import compression
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Blob, Image

MAX_ENTRIES = 300_000
MAX_PATH_LENGTH = 500
BLOCK_BYTES = 256 * 1024
_WHITEOUT = ".wh."
_OPAQUE = ".wh..wh..opq"
_zstd = next(item for item in compression.FORMATS if item.name == "zstd").load()
_OPENERS = {"gzip": gzip.open, "zstd": _zstd.open}
_UNREADABLE = (tarfile.TarError, zlib.error, _zstd.ZstdError, EOFError, OSError, ValueError, RecursionError)


class _Reader(io.RawIOBase):
    """Reads forward until a deadline. It refuses a large read, which tarfile would make for a header."""

    def __init__(self, source: IO[bytes], deadline: float) -> None:
        self._source = source
        self._deadline = deadline

    def read(self, size: int = -1) -> bytes:
        if time.monotonic() >= self._deadline:
            raise FailedPrecondition("reading their layers takes too long")
        if not 0 <= size <= BLOCK_BYTES:
            raise ValueError("oversized header")
        return self._source.read(size)

    def tell(self) -> int:
        return self._source.tell()

    def seek(self, offset: int, _whence: int = 0) -> int:
        while self.tell() != offset:
            if not self.read(min(offset - self.tell(), BLOCK_BYTES)):
                raise EOFError
        return offset


def changed_files(
    path_of: Callable[[str], Path], old: Image, new: Image, folders: Collection[str], timeout: float
) -> list[str]:
    """Implement `BlobStore.changed_files`. `path_of` finds a blob by its digest."""
    deadline = time.monotonic() + timeout
    prefixes = tuple(f"{folder}/" for folder in folders)

    def files_of(layers: Sequence[Blob]) -> dict[str, bytes]:
        files: dict[str, bytes] = {}
        for layer in layers:
            with _OPENERS.get(layer.compression, open)(path_of(layer.digest), "rb") as source:
                files = _with_layer(files, _Reader(source, deadline), prefixes)
        return files

    try:
        before = files_of([layer for layer in old.layers if layer not in new.layers])
        after = files_of([layer for layer in new.layers if layer not in old.layers])
    except FileNotFoundError:
        raise FailedPrecondition("this manager does not have all their layers") from None
    except _UNREADABLE:
        raise FailedPrecondition("one of their layers cannot be read") from None
    return sorted({path for path, _ in before.items() ^ after.items()})


def _with_layer(lower: dict[str, bytes], reader: _Reader, prefixes: tuple[str, ...]) -> dict[str, bytes]:
    """Return a hash for each file below `prefixes` after one more layer, and b"" for a deleted one."""
    added = {}
    deleted = set()
    with tarfile.TarFile(fileobj=reader) as tar:
        while member := tar.next():
            tar.members.clear()  # type: ignore[attr-defined]  # it would keep every header
            path = posixpath.normpath("/" + member.name.lstrip("/"))[:MAX_PATH_LENGTH]
            folder, name = posixpath.split(path)
            if name == _OPAQUE:
                deleted.add(folder)
            elif name.startswith(_WHITEOUT):
                path = posixpath.join(folder, name.removeprefix(_WHITEOUT))
                deleted.add(path)
                if path.startswith(prefixes):
                    added[path] = b""
            elif path.startswith(prefixes) and not member.isdir():
                added[path] = _hash(member, reader)
            if len(lower) + len(added) + len(deleted) > MAX_ENTRIES:
                raise FailedPrecondition("they have too many files")
    return {path: value for path, value in lower.items() if not _is_within(path, deleted)} | added


def _is_within(path: str, folders: set[str]) -> bool:
    while path and path not in folders:
        path = path.rpartition("/")[0]
    return bool(path)


def _hash(member: tarfile.TarInfo, reader: _Reader) -> bytes:
    """Hash a file's content or a link's target. Times differ with every build."""
    checksum = hashlib.sha256(member.linkname.encode(errors="replace"))
    if member.isreg() and not member.issparse():
        for start in range(0, member.size, BLOCK_BYTES):
            checksum.update(reader.read(min(BLOCK_BYTES, member.size - start)))
    return checksum.digest()
