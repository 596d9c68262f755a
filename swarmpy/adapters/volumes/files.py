"""A directory's files as a tar archive, written and extracted by a confined GNU tar, and their durability.

Python's tarfile writes neither sparse files nor extended attributes, and would compete for the interpreter.
"""

import asyncio
import ctypes
import os
import re
import stat
import struct
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

from swarmpy.adapters.volumes.process import run
from swarmpy.ports import MAX_CHUNK_BYTES, VolumeError

_COMMON = (
    "--file=-", "--numeric-owner", "--xattrs", "--blocking-factor=128",
    "--warning=no-timestamp", "--warning=no-unknown-keyword", "--warning=no-file-ignored",
)  # fmt: skip
_CREATE = (
    "--create", *_COMMON, "--xattrs-include=*", "--format=posix", "--sparse",
    "--pax-option=delete=atime,delete=ctime", ".",
)  # fmt: skip
_XATTR_NAMESPACES = ("user", "trusted", "security", "system", "btrfs")
"""The attribute namespaces of Linux.

Other attributes, such as com.apple.* from macOS, cannot be stored and are skipped.
"""
_EXTRACT = (
    "--extract", *_COMMON, *(f"--xattrs-include={name}.*" for name in _XATTR_NAMESPACES),
    "--same-owner", "--same-permissions", "--block-number",
)  # fmt: skip
_BLOCK_BYTES = 512
_END_MARKER = re.compile(rb"block (\d+): \*\* Block of NULs \*\*")
"""Matches what tar prints with --block-number when it reaches the archive's end marker. This must be checked,
because tar also accepts an archive that is cut off between two files.
"""
_FAILURE = re.compile(rb": (Cannot|Wrote only) ")
"""Marks a failure to process a file. tar would carry on, and for an extended attribute even exit with 0."""
_TAR_ADVICE = re.compile(r"\. Use \S+ option")
"""tar's advice for a compressed archive, which names an option that swarmpy does not have."""
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2
_STATX_BYTES = 256
_STATX_ATTRIBUTES = struct.Struct("=8xQ")
_IMMUTABLE = 0x10
_libc = ctypes.CDLL(None, use_errno=True)


async def archive(directory: Path) -> AsyncGenerator[bytes]:
    """Yield the directory's content as a tar archive. Raises VolumeError, possibly after the last chunk."""
    async with run(directory, "tar", *_CREATE, fatal=_FAILURE) as tar:
        while data := await tar.stdout.read(MAX_CHUNK_BYTES):
            yield data
        if failure := await tar.failure():
            raise VolumeError(f"cannot read the volume: {failure}")


async def extract(chunks: AsyncIterator[bytes], directory: Path) -> None:
    """Extract a tar archive into `directory` and flush it to disk. Raises VolumeError."""
    size = data_end = 0
    async with run(directory, "tar", *_EXTRACT, writable=True, fatal=_FAILURE) as tar:
        async for data in chunks:
            size += len(data)
            if data != bytes(len(data)):
                data_end = size - len(data) + len(data.rstrip(b"\0"))
            if not await tar.write(data) and await tar.failure():  # success: only padding is left
                break
        tar.stdin.close()
        output = await tar.stdout.read()
        if failure := await tar.failure():
            raise VolumeError(f"cannot extract the archive: {_TAR_ADVICE.sub('', failure)}")
    _check_complete(output, data_end)
    await flush(directory)


def copy_owner_and_mode(source: Path, target: Path) -> None:
    """Give a directory the owner, group and mode of another. Blocks, and raises OSError."""
    status = source.stat()
    os.chown(target, status.st_uid, status.st_gid)
    target.chmod(stat.S_IMODE(status.st_mode))


async def flush(directory: Path) -> None:
    """Wait until the directory's files are on disk. Raises VolumeError."""
    try:
        await asyncio.to_thread(sync_file_system, directory)
    except OSError as error:
        raise VolumeError(f"cannot write the files to disk: {error.strerror}") from error


def _check_complete(output: bytes, data_end: int) -> None:
    """Raise VolumeError unless tar read all of an archive whose last nonzero byte ends at `data_end`."""
    marker = _END_MARKER.search(output)
    if marker is None:
        problem = "it is truncated, or not a tar archive"
    elif data_end > int(marker[1]) * _BLOCK_BYTES:
        problem = "it has data after its end, so it is damaged or consists of several archives"
    elif not data_end:
        problem = "it has no entries: check the command that wrote it"
    else:
        return
    raise VolumeError(f"cannot extract the archive: {problem}")


async def disk_usage(directory: Path, *, apparent: bool = False) -> int:
    """Return the bytes of disk space that the directory uses. Raises VolumeError.

    With `apparent`, return the sum of its files' lengths instead.
    """
    unit = "--bytes" if apparent else "--block-size=1"
    async with run(directory, "du", "--summarize", unit, ".") as du:
        total = (await du.stdout.read()).partition(b"\t")[0]
        if not total.isdigit():  # du also fails if a file vanishes meanwhile, but still prints the total
            raise VolumeError(f"cannot measure the volume: {await du.failure()}")
        return int(total)


def is_empty(directory: Path | int) -> bool:
    """Return whether the directory has no entries. Raises OSError."""
    with os.scandir(directory) as entries:
        return next(entries, None) is None


def is_placeholder(directory: Path) -> bool:
    """Return whether a directory is immutable and empty.

    Only an immutable directory is read. Any other may have a frozen file system mounted on it.
    """
    result = ctypes.create_string_buffer(_STATX_BYTES)
    if _libc.statx(_AT_FDCWD, bytes(directory), 0, 0, result):
        return False
    [attributes] = _STATX_ATTRIBUTES.unpack_from(result)
    return bool(attributes & _IMMUTABLE) and is_empty(directory)


def write_durably(path: Path, content: bytes) -> None:
    """Replace a small file, atomically and durably. Blocks, and raises OSError."""
    with path.with_suffix(".new").open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    path.with_suffix(".new").replace(path)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Flush the names in a directory. Blocks, and raises OSError."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def replace_directory(source: Path, target: Path, *, overwrite: bool) -> None:
    """Move `source` to `target`, atomically and durably. Blocks, and raises OSError.

    With `overwrite`, the previous content ends up in `source`. Otherwise `target` must be empty.
    """
    if overwrite:
        _check(_libc.renameat2(_AT_FDCWD, bytes(source), _AT_FDCWD, bytes(target), _RENAME_EXCHANGE))
    else:
        source.rename(target)
    sync_file_system(target)


def sync_file_system(directory: Path) -> None:
    """Flush the whole file system, which is much faster than an fsync of each of many files."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _check(_libc.syncfs(descriptor))
    finally:
        os.close(descriptor)


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
