"""The script that makes the passes of a local copy. It imports only the standard library and its neighbours.

update SOURCE TARGET ...     one pass while the writers run; prints the bytes done so far
finish SOURCE TARGET ...     prepares the last pass, prints a line, waits for one, and makes that pass
fingerprint SOURCE SECONDS   prints nothing unless SOURCE has been unchanged for SECONDS
touch SOURCE TIME            gives a new ctime to the files that have changed since TIME
"""

import ctypes
import mmap
import os
import select
import signal
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import override

from swarmpy.features.snapshots.adapter.live_volumes import mirror, views
from swarmpy.features.snapshots.adapter.live_volumes.changes import Watch

CHANGED = 75
"""The exit status if the source changed although it should not have."""
MIN_WATCHED_FILES = 20_000
"""With fewer files, visiting all of them is fast enough."""
LARGE_BYTES = 1 << 20
"""A file of at least this size is always visited, since the kernel writes to a loop device's backing file
without any event.
"""
MIN_MAPPED_BYTES = 32 << 20
READ_INTERVAL = 500
"""How many entries are surveyed between two readings of the events."""
_MAP_FAILED = ctypes.c_void_p(-1).value
_libc = ctypes.CDLL(None)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long
_libc.memcmp.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t


class LastPass(mirror.Mirror):
    """The pass for which the writers are frozen. `prepare` does what it can before that."""

    def __init__(self, source: Path, target: Path) -> None:
        super().__init__(source, target, final=True)
        self.watch: Watch | None = None
        self._paths: dict[int, str] = {}
        """By inode, the paths that were equal to their copy in the survey. A directory's path ends in `/`."""
        self._unequal: set[str] = set()
        """The paths that differed. The pass visits each, with everything below it."""
        self._names: dict[str, set[str]] = {}
        """By prefix, the directories of which the pass visits only some names."""
        self._mappings: dict[tuple[int, int], tuple[int, int, int]] = {}
        """By the inodes of a file and its copy: the addresses of both mappings, and their length."""
        self._spare_memory = os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE // 2

    def prepare(self) -> None:
        """Find out what differs, watch the rest, and bring large files that differ into memory."""
        if len(self._known) >= MIN_WATCHED_FILES:
            with suppress(OSError):  # every file is then visited
                self.watch = Watch(str(self._source))
        with (
            mirror.opened(str(self._source), mirror.DIRECTORY) as source,
            mirror.opened(str(self._target), mirror.DIRECTORY) as target,
        ):
            self._paths[os.fstat(source).st_ino] = ""
            self._survey(source, target, "")
        if self.watch is not None:
            self.watch.add_open_files()  # again, as a file may have passed from one process to another

    def _survey(self, source: int, target: int, prefix: str) -> None:
        names = os.listdir(source)
        present = set(os.listdir(target))
        self._unequal.update(prefix + name for name in present.difference(names))
        for count, name in enumerate(names):
            if self.watch is not None and not count % READ_INTERVAL:
                self.watch.read()
            try:
                is_equal = name in present and self._survey_entry(source, target, name, prefix + name)
            except OSError as error:
                if error.errno not in mirror.RACES:
                    raise
                is_equal = False
            if not is_equal:
                self._unequal.add(prefix + name)
        with suppress(OSError):  # it changes meanwhile, so the pass visits it
            mirror.copy_metadata(source, target, ".", os.fstat(source))

    def _survey_entry(self, source: int, target: int, name: str, path: str) -> bool:
        """Return whether the entry can be skipped unless it has an event."""
        info = os.lstat(name, dir_fd=source)
        if self.watch is not None:
            # Writes through another mount, or through an overlay (known by its `work` directory), may cause
            # no event here.
            is_overlay = name == "work" and info.st_mode == stat.S_IFDIR
            if is_overlay or info.st_dev != self.watch.device:
                self.watch.is_complete = False
        if stat.S_ISDIR(info.st_mode):
            if info.st_ino in self._paths:
                self._unequal.add(self._paths[info.st_ino].rstrip("/"))
                return False
            with (
                mirror.opened(name, mirror.DIRECTORY, source) as inner,
                mirror.opened(name, mirror.DIRECTORY, target) as copy,
            ):
                self._paths[info.st_ino] = f"{path}/"
                self._survey(inner, copy, f"{path}/")
            return True
        if self._known.get(path) != mirror.signature_of(info):
            if stat.S_ISREG(info.st_mode) and MIN_MAPPED_BYTES <= info.st_size <= info.st_blocks * 512:
                self._map(source, target, name)
            return False
        self._paths[info.st_ino] = path
        self._settled[path] = self._known[path]
        return info.st_nlink == 1 and info.st_size < LARGE_BYTES

    def _map(self, source: int, target: int, name: str) -> None:
        """Map a file and its copy until the process ends. No program can drop mapped pages from the cache."""
        with mirror.regular_file(source, name) as origin, mirror.regular_file(target, name) as copy:
            first, second = os.fstat(origin), os.fstat(copy)
            size = min(first.st_size, second.st_size)
            if 2 * size > self._spare_memory:
                return
            self._spare_memory -= 2 * size
            flags = mmap.MAP_SHARED | mmap.MAP_POPULATE
            ours, theirs = (_libc.mmap(None, size, mmap.PROT_READ, flags, one, 0) for one in (origin, copy))
            if _MAP_FAILED not in (ours, theirs):
                self._mappings[first.st_ino, second.st_ino] = ours, theirs, size
                for offset in range(0, size - mirror.BLOCK_BYTES, mirror.BLOCK_BYTES):
                    # In a virtual machine, the first access to a page that was read from disk is slow.
                    _libc.memcmp(ours + offset, theirs + offset, mirror.BLOCK_BYTES)

    @override
    def _skip_equal(self, inode: int, copy: int, offset: int, end: int) -> int:
        """Compare mapped blocks in place, which is several times as fast as reading them."""
        if self._mappings and (mapping := self._mappings.get((inode, os.fstat(copy).st_ino))):
            ours, theirs, size = mapping
            block = mirror.BLOCK_BYTES
            while offset + block <= min(size, end) and not _libc.memcmp(
                ours + offset, theirs + offset, block
            ):
                offset += block
        return offset

    @override
    def run(self) -> None:
        """Make the pass. With a complete watch, it visits only what differed or has had an event."""
        if self.watch is not None:
            self.watch.read()
            if self.watch.is_complete:
                self._narrow(self.watch)
        super().run()

    def _narrow(self, watch: Watch) -> None:
        directories = ((self._paths.get(inode), name) for inode, name in watch.entries)
        whole = self._unequal | {prefix + name for prefix, name in directories if prefix is not None}
        self._names[""] = set()
        for path in (*whole, *(self._paths.get(inode, "") for inode in watch.inodes)):
            prefix = ""
            for name in filter(None, path.split("/")):
                self._names[prefix].add(name)
                if prefix + name in whole:
                    break
                prefix += f"{name}/"
                self._names.setdefault(prefix, set())

    @override
    def _listings(self, source: int, target: int, prefix: str) -> tuple[list[str], set[str]]:
        if (names := self._names.get(prefix)) is None:
            return super()._listings(source, target, prefix)
        found = [name for name in sorted(names) if _exists(source, name)]
        return found, {name for name in names if _exists(target, name)}


def _exists(directory: int, name: str) -> bool:
    try:
        os.lstat(name, dir_fd=directory)
    except FileNotFoundError:
        return False
    return True


def _finish(passes: list[LastPass]) -> bool:
    """Prepare the passes, wait for a line of input, and run them. Return False if the input ends first."""
    for one in passes:
        one.prepare()
    print("ready", flush=True)  # noqa: T201  read by the daemon
    watches = [one.watch for one in passes if one.watch is not None]
    events = select.poll()
    for descriptor in (sys.stdin.fileno(), *(watch.fileno() for watch in watches)):
        events.register(descriptor, select.POLLIN)
    while sys.stdin.fileno() not in dict(events.poll()):
        for watch in watches:
            watch.read()
    if not sys.stdin.readline():
        return False
    for one in passes:
        one.run()
    return True


def _run(action: str, arguments: tuple[str, ...]) -> None:
    if action == "fingerprint":
        print(mirror.fingerprint(Path(arguments[0]), float(arguments[1])))  # noqa: T201  the result
        return
    if action == "touch":
        views.make_writable(Path(arguments[0]))
        mirror.touch_unsettled(Path(arguments[0]), float(arguments[1]))
        return
    pairs = list(zip(map(Path, arguments[::2]), map(Path, arguments[1::2]), strict=True))
    mirrors: list[mirror.Mirror] = []
    if action == "finish":
        passes = [LastPass(source, target) for source, target in pairs]
        mirrors += passes
        if not _finish(passes):
            return
    else:
        mirrors += (mirror.Mirror(source, target, final=False) for source, target in pairs)
        try:
            for one in mirrors:
                one.run()
        except (
            KeyboardInterrupt
        ):  # Save the progress, so that a release that timed out gets further when it is repeated.
            for one in mirrors:
                one.save(is_interrupted=True)
            sys.exit("it was interrupted")
    print("done", flush=True)  # noqa: T201  read by the daemon
    for one in mirrors:
        one.save()


def main(action: str, *arguments: str) -> None:
    """Run an action, and exit with its error message."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        _run(action, arguments)
    except OSError as error:
        sys.exit(CHANGED if error.errno in mirror.RACES else error.strerror)
    except RecursionError:
        sys.exit("its directories are nested too deeply")
