"""Records what restic would lose of a directory, and puts it back after a restore.

    scan DIRECTORY FILE [live]     writes the `Extras` of DIRECTORY to FILE, and prints the bytes of its data
    write DIRECTORY PATH COMMAND   creates a sparse file from the output of COMMAND
    apply DIRECTORY                applies the `Extras` on the standard input
    dig DIRECTORY                  turns the zeros in large files into holes, for a snapshot without `Extras`

Paths are resolved one name at a time and links are never followed, because a container controls the
directory, and a worker the snapshot. This runs as a process of its own, with only the standard library.
"""

import dataclasses
import json
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote_from_bytes, unquote_to_bytes
lazy import subprocess

from swarmpy.features.snapshots.adapter.live_volumes import mirror

FILE = "swarmpy-extras.json"
MAX_PATH_BYTES = 3900
"""restic restores a file by its absolute path, which can have 4,095 bytes."""
CHUNK_BYTES = 1 << 20
_ZEROS = bytes(CHUNK_BYTES)
_RESTORABLE_TIMES = range(-(1 << 63), 1 << 63)


@dataclass(slots=True)
class Entry:
    """An inode that restic does not restore exactly. All text is percent-encoded."""

    paths: list[str]
    mode: int
    uid: int
    gid: int
    mtime_ns: int
    xattrs: dict[str, str] = field(default_factory=dict)
    target: str = ""
    """The target of a symbolic link."""
    data: int = 0
    holes: int = 0
    """The bytes of a regular file that take space, and those that do not."""


@dataclass(slots=True)
class Extras:
    """The content of `FILE`. With `live`, files may have been removed before restic read them."""

    entries: list[Entry]
    data: int = 0
    live: bool = False


def encode(name: str) -> str:
    """Percent-encode a path or a name, which need not be UTF-8."""
    return quote_from_bytes(os.fsencode(name))


def decode(text: str) -> str:
    """Reverse `encode`."""
    return os.fsdecode(unquote_to_bytes(text))


def _is_utf8(name: str) -> bool:
    return os.fsencode(name).decode(errors="replace") == name


def _data_bytes(parent: int, name: str, info: os.stat_result) -> int:
    """Return a regular file's length without its holes. Compression also lowers the count of blocks."""
    if info.st_blocks * 512 >= info.st_size:
        return info.st_size
    with mirror.regular_file(parent, name) as descriptor:
        return sum(end - start for start, end in mirror.data_ranges(descriptor, 0, info.st_size))


def _describe(parent: int, name: str, path: str, info: os.stat_result) -> Entry:
    entry = Entry([encode(path)], info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns)
    for key, value in mirror.attributes(f"/proc/self/fd/{parent}/{name}").items():
        entry.xattrs[encode(key)] = quote_from_bytes(value)
    if stat.S_ISLNK(info.st_mode):
        entry.target = encode(os.readlink(name, dir_fd=parent))
    elif stat.S_ISREG(info.st_mode):
        entry.data = _data_bytes(parent, name, info)
        entry.holes = info.st_size - entry.data
    return entry


def _is_inexact(entry: Entry, info: os.stat_result) -> bool:
    """Return whether any version of restic would restore the inode differently."""
    if entry.holes or entry.mtime_ns not in _RESTORABLE_TIMES or stat.S_ISSOCK(entry.mode):
        return True
    if not all(_is_utf8(decode(text)) for text in (entry.target, *entry.xattrs)):
        return True
    if stat.S_ISREG(entry.mode) or stat.S_ISDIR(entry.mode):
        return False
    return info.st_nlink > 1 or bool(entry.xattrs)


def _walk(directory: int, prefix: str = "", *, live: bool = False) -> Iterator[tuple[Entry, os.stat_result]]:
    """Yield the directory and all that is below it."""
    info = os.fstat(directory)
    yield _describe(directory, ".", f"{prefix}.", info), info
    for name in sorted(os.listdir(directory)):
        path = prefix + name
        try:
            if stat.S_ISDIR((info := os.lstat(name, dir_fd=directory)).st_mode):
                with mirror.opened(name, mirror.DIRECTORY, directory) as inner:
                    yield from _walk(inner, f"{path}/", live=live)
            else:
                yield _describe(directory, name, path, info), info
        except OSError as error:
            if not live or error.errno not in mirror.RACES:
                raise


def scan(root: int, *, live: bool) -> Extras:
    """Return the extras of a directory."""
    extras = Extras([], live=live)
    linked: dict[tuple[int, int], Entry | None] = {}
    for entry, info in _walk(root, live=live):
        if len(unquote_to_bytes(entry.paths[0])) > MAX_PATH_BYTES:
            sys.exit(
                f"restic cannot restore a path of over {MAX_PATH_BYTES} bytes: shorten {entry.paths[0][:80]}"
            )
        if (inode := (info.st_dev, info.st_ino)) in linked:
            if first := linked[inode]:
                first.paths += entry.paths
            continue
        extras.data += entry.data
        if inexact := _is_inexact(entry, info):
            extras.entries.append(entry)
        if info.st_nlink > 1 and not stat.S_ISDIR(info.st_mode):
            linked[inode] = entry if inexact else None
    return extras


@contextmanager
def _parent(root: int, path: str) -> Iterator[tuple[int, str]]:
    """Yield the directory that holds `path`, and its name there. The directory keeps its time."""
    *directories, name = decode(path).split("/")
    if {"", ".."} & {*directories, name}:
        sys.exit(f"the snapshot names a file outside the volume: {path[:80]!a}")
    with ExitStack() as stack:
        parent = root
        for directory in directories:
            parent = stack.enter_context(mirror.opened(directory, mirror.DIRECTORY, parent))
        before = os.fstat(parent)
        yield parent, name
        if name != ".":
            os.utime(parent, ns=(before.st_atime_ns, before.st_mtime_ns))


def write(root: int, path: str, command: tuple[str, ...]) -> int:
    """Create a file from a command's output, with holes for its zeros, and return the command's status."""
    with (
        _parent(root, path) as (parent, name),
        mirror.opened(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, parent) as file,
        subprocess.Popen(("setpriv", "--pdeathsig", "KILL", *command), stdout=subprocess.PIPE) as process,
    ):
        assert process.stdout is not None
        size = 0
        while chunk := process.stdout.read(CHUNK_BYTES):
            if chunk != _ZEROS:
                mirror.write_sparse(file, chunk, size)
            size += len(chunk)
        os.ftruncate(file, size)
        if process.wait():
            os.unlink(name, dir_fd=parent)
    return process.returncode


def _dig_holes(parent: int, name: str) -> None:
    with mirror.regular_file(parent, name, os.O_RDWR) as file:
        # Space that was only reserved is not among the data ranges, but reads as zeros too.
        size = os.fstat(file).st_size
        for offset in range(0, size, CHUNK_BYTES):
            chunk = os.pread(file, CHUNK_BYTES, offset)
            for start, end, is_zero in mirror.runs(chunk):
                if is_zero:
                    mirror.punch(file, offset + start, end - start)


def _repair(root: int, entry: Entry, *, dig: bool) -> None:
    with _parent(root, entry.paths[0]) as (parent, name):
        if stat.S_ISSOCK(entry.mode):
            with suppress(FileExistsError):
                os.mknod(name, entry.mode, dir_fd=parent)
        info = os.lstat(name, dir_fd=parent)
        if stat.S_IFMT(info.st_mode) != stat.S_IFMT(entry.mode):
            raise FileNotFoundError(f"{entry.paths[0]} has another type")
        if stat.S_ISLNK(entry.mode):
            os.unlink(name, dir_fd=parent)
            os.symlink(decode(entry.target), name, dir_fd=parent)
        elif stat.S_ISREG(entry.mode) and dig and info.st_blocks * 512 > entry.data:
            _dig_holes(parent, name)
        for path in entry.paths[1:]:
            with _parent(root, path) as (directory, other):
                with suppress(FileNotFoundError):
                    os.unlink(other, dir_fd=directory)
                os.link(name, other, src_dir_fd=parent, dst_dir_fd=directory, follow_symlinks=False)
        mirror.set_metadata(
            f"/proc/self/fd/{parent}/{name}",
            owner=(entry.uid, entry.gid),
            mode=entry.mode,
            mtime_ns=entry.mtime_ns,
            wanted={decode(key): unquote_to_bytes(value) for key, value in entry.xattrs.items()},
        )


def apply(root: int, extras: Extras) -> None:
    """Make a restored directory what it was."""
    for entry in extras.entries:
        try:
            _repair(root, entry, dig=entry.holes > 0)
        except FileNotFoundError, NotADirectoryError:
            if not extras.live:
                raise


def dig(root: int) -> None:
    """Turn the zeros in large files into holes."""
    for entry, info in _walk(root):
        if stat.S_ISREG(info.st_mode) and info.st_size >= CHUNK_BYTES:
            _repair(root, dataclasses.replace(entry, data=0), dig=True)


def _run(action: str, root: int, arguments: tuple[str, ...]) -> None:
    if action == "scan":
        extras = scan(root, live="live" in arguments[1:])
        Path(arguments[0]).write_text(json.dumps(dataclasses.asdict(extras)))
        print(extras.data)  # noqa: T201  the result
    elif action == "write":
        sys.exit(write(root, arguments[0], arguments[1:]))
    elif action == "apply":
        fields = json.load(sys.stdin)
        apply(root, Extras([Entry(**entry) for entry in fields.pop("entries")], **fields))
    else:
        dig(root)


def main(action: str, directory: str, *arguments: str) -> None:
    """Run an action, and exit with its error message."""
    try:
        with mirror.opened(directory, mirror.DIRECTORY) as root:
            _run(action, root, arguments)
    except (OSError, ValueError, OverflowError) as error:
        sys.exit(str(error))
    except RecursionError:
        sys.exit("its directories are nested too deeply")
