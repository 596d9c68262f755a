"""Makes a directory equal to one that is being written to, and tells whether a directory has changed.

A file is skipped only if its timestamps prove that it is unchanged; see `_is_settled`. Any other file is
compared with its copy, block by block. rsync needs several seconds per gigabyte for that, which is too long a
freeze.

Paths are resolved one name at a time and links are never followed, because a container controls the source.
This imports only the standard library, so that the script passes.py starts quickly.
"""

import ctypes
import errno
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import groupby, islice
from pathlib import Path
lazy import hashlib
lazy import json
lazy import shutil

BLOCK_BYTES = 128 << 10
PAGE_BYTES = 4096
"""The size of the smallest hole in a sparse file."""
SETTLE_TIME = 2.0
"""Seconds within which a further write may leave a file's timestamps as they are."""
MIN_RESERVE = 128 << 20
REPORT_INTERVAL = 1.0

_TRACKED_FILE_SYSTEMS = {0xEF53, 0x58465342, 0x9123683E, 0xF2F52010}
"""ext4, XFS, Btrfs and F2FS set a file's times at the first write to a clean mapped page. tmpfs does not."""
RACES = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENODATA, errno.EINVAL}
"""The errors when a name is removed or replaced while it is read."""
_WRITE_AND_WAIT = 7
_PUNCH_HOLE_KEEP_SIZE = 3
_TIME_NOW, _TIME_OMIT, _NO_FOLLOW = (1 << 30) - 1, (1 << 30) - 2, 0x100
_ZERO_PAGE = bytes(PAGE_BYTES)
DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_libc = ctypes.CDLL(None, use_errno=True)

Signature = tuple[int, int, int, int]


def needed_space(directory: str | Path, size: int, written: int) -> int:
    """Return the free space needed to add `size` bytes to a copy that already has `written` bytes.

    That is `size` plus a reserve: a tenth of the disk or the copy's whole size, whichever is less, but at
    least `MIN_RESERVE`.
    """
    return size + max(MIN_RESERVE, min(shutil.disk_usage(directory).total // 10, written + size))


def check_room(directory: str | Path, size: int, written: int = 0) -> None:
    """Raise OSError unless there is room for `size` more bytes of a copy that has `written` bytes."""
    needed = needed_space(directory, size, written)
    free = shutil.disk_usage(directory).free
    if free < needed:
        raise OSError(
            errno.ENOSPC, f"it needs {needed >> 20:,} MiB of free disk space and has {free >> 20:,}"
        )


@contextmanager
def opened(name: str, flags: int, parent: int | None = None) -> Iterator[int]:
    """Yield a descriptor of `name` in the directory `parent`."""
    descriptor = os.open(name, flags, 0o600, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def regular_file(parent: int, name: str, access: int = os.O_RDONLY) -> Iterator[int]:
    """Open a file. A device or FIFO that has taken its place is not opened."""
    with opened(name, os.O_PATH | os.O_NOFOLLOW, parent) as handle:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise OSError(errno.ENOENT, "it was replaced")
        with opened(f"/proc/self/fd/{handle}", access | os.O_NOATIME) as descriptor:
            yield descriptor


def signature_of(info: os.stat_result) -> Signature:
    """Return the file's signature. Any change to a settled file alters it; see `_is_settled`."""
    return info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns


def _tracks_mapped_writes(directory: int) -> bool:
    result = (ctypes.c_ulong * 32)()  # begins with f_type
    return not _libc.fstatfs(directory, result) and result[0] & 0xFFFFFFFF in _TRACKED_FILE_SYSTEMS


def _is_settled(descriptor: int, info: os.stat_result, seconds: float) -> bool:
    """Return whether every write from now on will change the file's signature. Call this before reading it.

    That needs an old ctime, because timestamps are coarse and are set before the data. It also needs clean
    pages, because only the first write to a mapped page sets the times.
    """
    if info.st_ctime > time.time() - seconds:
        return False
    return not _libc.sync_file_range(descriptor, ctypes.c_int64(0), ctypes.c_int64(0), _WRITE_AND_WAIT)


def _next_data(descriptor: int, offset: int, size: int) -> int:
    try:
        return os.lseek(descriptor, offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return size


def data_ranges(descriptor: int, offset: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each part of a file between two offsets that is not a hole."""
    while (start := _next_data(descriptor, offset, size)) < size:
        try:
            offset = max(min(os.lseek(descriptor, start, os.SEEK_HOLE), size), start + 1)
        except OSError as error:
            if error.errno != errno.ENXIO:  # it was truncated meanwhile
                raise
            return
        yield start, offset


def _has_filled_hole(origin: int, copy: int, start: int, end: int) -> bool:
    """Return whether the copy takes space between two offsets where the original takes none."""
    ranges = list(data_ranges(origin, start, end))
    return not all(
        any(first <= low and high <= last for first, last in ranges)
        for low, high in data_ranges(copy, start, end)
    )


def runs(block: bytes) -> Iterator[tuple[int, int, bool]]:
    """Split a block into runs of pages. Yield the start and end of each, and whether it has only zeros."""
    if len(block) % PAGE_BYTES == 0 and _ZERO_PAGE not in block:
        yield 0, len(block), False
        return
    pages = (block[start : start + PAGE_BYTES] for start in range(0, len(block), PAGE_BYTES))
    start = 0
    for is_zero, run in groupby(pages, _ZERO_PAGE.startswith):
        end = start + sum(map(len, run))
        yield start, end, is_zero
        start = end


def punch(descriptor: int, offset: int, length: int) -> bool:
    """Punch a hole of whole pages, and return False if the file system does not support that."""
    arguments = ctypes.c_int64(offset), ctypes.c_int64(length + -length % PAGE_BYTES)
    if not _libc.fallocate(descriptor, _PUNCH_HOLE_KEEP_SIZE, *arguments):
        return True
    if (code := ctypes.get_errno()) != errno.EOPNOTSUPP:
        raise OSError(code, os.strerror(code))
    return False


def _write(descriptor: int, data: bytes, offset: int) -> None:
    if os.pwrite(descriptor, data, offset) < len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def write_sparse(descriptor: int, block: bytes, offset: int) -> None:
    """Write a block, with holes in place of its pages of zeros.

    The block must begin at a page boundary, and end at a page boundary or at the end of the file.
    """
    for start, end, is_zero in runs(block):
        if not is_zero or not punch(descriptor, offset + start, end - start):
            _write(descriptor, block[start:end], offset + start)


def attributes(path: str) -> dict[str, bytes]:
    """Return the extended attributes of `path`, without following a symbolic link."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    return {name: os.getxattr(path, name, follow_symlinks=False) for name in names}


def copy_metadata(source: int, target: int, name: str, info: os.stat_result) -> None:
    """Give the target's entry the metadata of the source's."""
    set_metadata(
        f"/proc/self/fd/{target}/{name}",
        owner=(info.st_uid, info.st_gid),
        mode=info.st_mode,
        mtime_ns=info.st_mtime_ns,
        wanted=attributes(f"/proc/self/fd/{source}/{name}"),
    )


def set_metadata(
    path: str, *, owner: tuple[int, int], mode: int, mtime_ns: int, wanted: dict[str, bytes]
) -> None:
    """Set only the metadata that differs, since restic reads a file again if its ctime is new."""
    old = os.lstat(path)
    if (old.st_uid, old.st_gid) != owner:
        os.lchown(path, *owner)
    present = attributes(path)
    for key in present.keys() - wanted.keys() - {"security.selinux"}:
        os.removexattr(path, key, follow_symlinks=False)
    for key, value in wanted.items() - present.items():
        os.setxattr(path, key, value, follow_symlinks=False)
    if not stat.S_ISLNK(old.st_mode) and os.lstat(path).st_mode != mode:
        os.chmod(path, stat.S_IMODE(mode))
    if old.st_mtime_ns != mtime_ns:
        os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)


def _remove(parent: int, name: str) -> None:
    try:
        os.unlink(name, dir_fd=parent)
    except IsADirectoryError:
        shutil.rmtree(name, dir_fd=parent)


class Mirror:
    """One pass that makes the directory `target` equal to `source`. Its methods raise OSError.

    The signatures of the files that were copied while settled are kept in a file beside `target`. They hold
    only until the next boot, because the copy is never flushed to disk.
    """

    def __init__(self, source: Path, target: Path, *, final: bool) -> None:
        self._source = source
        self._target = target
        self._final = final
        self._index = target.with_name("index")
        self._boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        self._known: dict[str, Signature] = {}
        self._settled: dict[str, Signature] = {}
        self._first_names: dict[int, str] = {}
        """For each source inode with several names, the path of its copy."""
        self._taken: set[int] = set()
        """The hard-linked inodes in the target that already serve as the copy of some file."""
        self._may_settle = False
        self._grown = 0
        self._size = 0
        self._next_report = time.monotonic() + REPORT_INTERVAL
        target.parent.mkdir(mode=0o700, exist_ok=True)
        target.mkdir(exist_ok=True)
        with suppress(FileNotFoundError, ValueError):
            stored = json.loads(self._index.read_bytes()).get(self._boot, {})
            self._known = {path: tuple(signature) for path, signature in stored.items()}

    def run(self) -> None:
        """Make the pass. The final pass marks no file as settled, because settling waits for the disk."""
        self._index.unlink(missing_ok=True)  # a pass that is killed leaves nothing to trust
        with (
            opened(str(self._source), DIRECTORY) as source,
            opened(str(self._target), DIRECTORY) as target,
        ):
            self._may_settle = not self._final and _tracks_mapped_writes(source)
            self._directory(source, target, "")
        if not self._final:  # the volume may have grown until it needs the space itself
            check_room(self._target, 0, self._size)
            print(self._size, flush=True)  # noqa: T201  read by the daemon

    def save(self, *, is_interrupted: bool = False) -> None:
        """Store the signatures for the next pass.

        An interrupted pass keeps those of the files it did not reach.
        """
        signatures = self._known | self._settled if is_interrupted else self._settled
        self._index.write_text(json.dumps({self._boot: signatures}))

    def _directory(self, source: int, target: int, prefix: str) -> None:
        names, present = self._listings(source, target, prefix)
        for name in present.difference(names):
            _remove(target, name)
        for name in names:
            try:
                self._entry(source, target, name, prefix + name, exists=name in present)
            except OSError as error:
                if self._final or error.errno not in RACES:
                    raise
        copy_metadata(source, target, ".", os.fstat(source))

    def _listings(self, source: int, target: int, _prefix: str) -> tuple[list[str], set[str]]:
        """Return the source's names to visit, and the target's names, which are each updated or removed."""
        return os.listdir(source), set(os.listdir(target))

    def _entry(self, source: int, target: int, name: str, path: str, *, exists: bool) -> None:
        info = os.lstat(name, dir_fd=source)
        self._report(0)
        self._size += info.st_blocks * 512
        signature = signature_of(info)
        unchanged = self._known.pop(path, None) == signature and exists
        if unchanged and info.st_nlink == 1:
            self._settled[path] = signature
            return
        self._settled.pop(path, None)
        linked = info.st_nlink > 1 and not stat.S_ISDIR(info.st_mode)
        if linked and info.st_ino in self._first_names:
            self._link(target, name, self._target / self._first_names[info.st_ino], exists=exists)
            return
        if exists and not self._can_reuse(source, target, name, info):
            _remove(target, name)
            exists = unchanged = False
        if stat.S_ISDIR(info.st_mode):
            if not exists:
                os.mkdir(name, 0o700, dir_fd=target)
            with opened(name, DIRECTORY, source) as inner, opened(name, DIRECTORY, target) as copy:
                self._directory(inner, copy, f"{path}/")
        elif stat.S_ISREG(info.st_mode):
            if unchanged:
                self._settled[path] = signature
            else:
                self._file(source, target, name, path)
        else:
            if not exists and stat.S_ISLNK(info.st_mode):
                os.symlink(os.readlink(name, dir_fd=source), name, dir_fd=target)
            elif not exists:
                os.mknod(name, info.st_mode, info.st_rdev, dir_fd=target)
            copy_metadata(source, target, name, info)
            if self._may_settle and info.st_ctime < time.time() - SETTLE_TIME:
                self._settled[path] = signature_of(info)
        if linked:
            self._first_names[info.st_ino] = path
            self._taken.add(os.lstat(name, dir_fd=target).st_ino)

    def _can_reuse(self, source: int, target: int, name: str, info: os.stat_result) -> bool:
        """Return whether the target's entry can be updated in place, and if so, reserve its inode."""
        old = os.lstat(name, dir_fd=target)
        if (stat.S_IFMT(old.st_mode), old.st_rdev) != (stat.S_IFMT(info.st_mode), info.st_rdev):
            return False
        if stat.S_ISLNK(info.st_mode) and os.readlink(name, dir_fd=source) != os.readlink(
            name, dir_fd=target
        ):
            return False
        if not stat.S_ISDIR(info.st_mode) and old.st_nlink > 1:
            if old.st_ino in self._taken:
                return False
            self._taken.add(old.st_ino)
        return True

    @staticmethod
    def _link(target: int, name: str, first: Path, *, exists: bool) -> None:
        if exists:
            if os.lstat(name, dir_fd=target).st_ino == first.lstat().st_ino:
                return
            _remove(target, name)
        os.link(first, name, dst_dir_fd=target, follow_symlinks=False)

    def _file(self, source: int, target: int, name: str, path: str) -> None:
        with (
            regular_file(source, name) as origin,
            opened(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, target) as copy,
        ):
            info = os.fstat(origin)
            settled = self._may_settle and _is_settled(origin, info, SETTLE_TIME)
            self._content(origin, copy, info)
        copy_metadata(source, target, name, info)
        if settled:
            self._settled[path] = signature_of(info)

    def _content(self, origin: int, copy: int, info: os.stat_result) -> None:
        """Write the blocks that differ. The copy has a hole wherever the file has one."""
        size = info.st_size
        old_size = os.fstat(copy).st_size
        offset = 0
        if old_size != size:
            os.ftruncate(copy, size)
        sparse = info.st_blocks * 512 < size
        while True:
            if not sparse:
                offset = self._skip_equal(info.st_ino, copy, offset, min(size, old_size))
            else:
                offset = min(_next_data(origin, offset, size), _next_data(copy, offset, size))
                offset -= offset % PAGE_BYTES if offset < size else 0
            if offset >= size or not (block := os.pread(origin, min(BLOCK_BYTES, size - offset), offset)):
                return
            if block != (os.pread(copy, len(block), offset) if offset < old_size else bytes(len(block))):
                if offset >= old_size:
                    self._grow(len(block))
                write = write_sparse if sparse else _write
                write(copy, block, offset)
            elif sparse and _has_filled_hole(origin, copy, offset, offset + len(block)):
                write_sparse(copy, block, offset)
            offset += len(block)
            self._report(size - offset)

    def _skip_equal(self, _inode: int, _copy: int, offset: int, _end: int) -> int:
        """Return the first offset from which a file must be read to be compared."""
        return offset

    def _report(self, remaining: int) -> None:
        if not self._final and (now := time.monotonic()) >= self._next_report:
            self._next_report = now + REPORT_INTERVAL
            print(max(self._size - remaining, 0), flush=True)  # noqa: T201  read by the daemon

    def _grow(self, size: int) -> None:
        step = MIN_RESERVE // 4
        if (self._grown + size) // step > self._grown // step:
            check_room(self._target, size, self._grown)
        self._grown += size


class TooManyFilesError(Exception):
    """A directory tree has more entries than the caller allows."""


def fingerprint(source: Path, quiet: float, limit: int = sys.maxsize) -> str:
    """Return a fingerprint: a value that any later change to the directory alters.

    Return "" if the file system cannot guarantee that, or if something changed in the last `quiet` seconds.
    `quiet` is 0 if nothing can be writing.

    Raises OSError, or TooManyFilesError as soon as it has listed `limit` entries.
    """
    digest = hashlib.blake2b()

    def visit(directory: int) -> bool:
        nonlocal limit
        with os.scandir(directory) as entries:
            names = sorted(entry.name for entry in islice(entries, limit))
        limit -= len(names)
        if not limit:
            raise TooManyFilesError
        for name in (".", *names):
            info = os.lstat(name, dir_fd=directory)
            digest.update(repr((name, signature_of(info))).encode())
            if quiet and info.st_ctime > time.time() - quiet:
                return False
            if quiet and stat.S_ISREG(info.st_mode):
                with regular_file(directory, name) as descriptor:
                    if not _is_settled(descriptor, info, quiet):
                        return False
            elif name != "." and stat.S_ISDIR(info.st_mode):
                with opened(name, DIRECTORY, directory) as inner:
                    if not visit(inner):
                        return False
        return True

    with opened(str(source), DIRECTORY) as root:
        return digest.hexdigest() if (not quiet or _tracks_mapped_writes(root)) and visit(root) else ""


def touch_unsettled(source: Path, since: float) -> None:
    """Set the atime, and so the ctime, of each file that may have been written to since a time."""
    times = (ctypes.c_long * 4)(0, _TIME_NOW, 0, _TIME_OMIT)  # os.utime could put an old mtime back
    with opened(str(source), DIRECTORY) as root:
        oldest = since if _tracks_mapped_writes(root) else 0
        for _, _, names, directory in os.fwalk(dir_fd=root):
            for name in names:
                with suppress(FileNotFoundError, PermissionError):  # PermissionError: an immutable file
                    is_recent = os.lstat(name, dir_fd=directory).st_ctime >= oldest
                    if is_recent and _libc.utimensat(directory, os.fsencode(name), times, _NO_FOLLOW):
                        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
