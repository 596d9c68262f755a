"""Tells which inodes and names of a file system may have changed, by fanotify (Linux 5.14, as root).

Writes to a mapping and asynchronous writes cause no event. They need an open file, so every file counts that
is open when the watch begins, or is opened later. Events name inodes, which covers writes through hard links.
This imports only the standard library, as mirror.py does.
"""

import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from contextlib import suppress

_MODIFY, _ATTRIB, _CLOSE_WRITE, _OPEN, _MOVE, _CREATE, _DELETE = 0x2, 0x4, 0x8, 0x20, 0xC0, 0x100, 0x200
_OVERFLOW, _ON_DIRECTORIES = 0x4000, 0x40000000
_ENTRY_EVENTS = _MOVE | _CREATE | _DELETE
_EVENTS = _MODIFY | _ATTRIB | _CLOSE_WRITE | _OPEN | _ENTRY_EVENTS | _ON_DIRECTORIES
_CLOEXEC, _NONBLOCK, _REPORT_FID, _REPORT_DIRECTORY_AND_NAME = 0x1, 0x2, 0x200, 0xC00
_ADD, _FILE_SYSTEM = 0x1, 0x100
_EVENT = struct.Struct("=IBxHQii")
"""Its length, version, the length of this header, its mask, a descriptor and the process."""
_RECORD = struct.Struct("=2xH8xI")
"""Its length, and that of the opaque part of the file handle that begins with the latter."""
_HANDLE_OFFSET, _HANDLE_HEADER_BYTES = 12, 8
_libc = ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


class Watch:
    """Watches the file system of `directory`, but not this process. Raises OSError if that is impossible."""

    def __init__(self, directory: str) -> None:
        self.inodes: set[int] = set()
        """The files and directories whose content or metadata may have changed."""
        self.entries: set[tuple[int, str]] = set()
        """The names that were created, removed or replaced, each with the inode of its directory."""
        self.is_complete = True
        """Whether no event was lost."""
        self._resolved: dict[bytes, int] = {}
        flags = _CLOEXEC | _NONBLOCK | _REPORT_FID | _REPORT_DIRECTORY_AND_NAME
        self._events = _checked(_libc.fanotify_init(flags, os.O_RDONLY))
        self._root = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        self.device = os.fstat(self._root).st_dev
        mask = ctypes.c_uint64(_EVENTS)
        if _libc.fanotify_mark(self._events, _ADD | _FILE_SYSTEM, mask, self._root, None):
            self.close()
            raise OSError(errno.EOPNOTSUPP, "the file system cannot be watched")
        self.add_open_files()

    def fileno(self) -> int:
        """Return the descriptor that is readable while there are events."""
        return self._events

    def close(self) -> None:
        """Stop watching."""
        os.close(self._events)
        os.close(self._root)

    def add_open_files(self) -> None:
        """Count the files that a process has open or mapped. Init uses no volume, and may be hidden."""
        for process in set(filter(str.isdecimal, os.listdir("/proc"))) - {"1"}:
            if not self._add_process(process):  # one that is exiting refuses access for a moment
                self.is_complete &= self._add_process(process)

    def _add_process(self, process: str) -> bool:
        try:
            self.inodes.update(_open_inodes(process))
        except FileNotFoundError, ProcessLookupError:
            return True
        except OSError, LookupError:
            return False
        return True

    def read(self) -> None:
        """Take in the events so far. The kernel keeps only some thousands."""
        own = os.getpid()
        with suppress(BlockingIOError):
            while data := os.read(self._events, 1 << 18):
                offset = 0
                while offset < len(data):
                    length, _, header, mask, _, process = _EVENT.unpack_from(data, offset)
                    if mask & _OVERFLOW:
                        self.is_complete = False
                    elif process != own:
                        self._note(mask, data[offset + header : offset + length])
                    offset += length

    def _note(self, mask: int, records: bytes) -> None:
        """Each record has the handle of the file, or that of its directory followed by its name."""
        while records:
            length, handle_bytes = _RECORD.unpack_from(records)
            end = _HANDLE_OFFSET + _HANDLE_HEADER_BYTES + handle_bytes
            inode = self._resolve(records[_HANDLE_OFFSET:end])
            self.inodes.add(inode)
            if mask & _ENTRY_EVENTS and (name := records[end:length].partition(b"\0")[0]):
                self.entries.add((inode, os.fsdecode(name)))
            records = records[length:]

    def _resolve(self, handle: bytes) -> int:
        """Return the inode number, or 0 if it was deleted. Its directory then has an event too."""
        if handle not in self._resolved:
            try:
                descriptor = _checked(_libc.open_by_handle_at(self._root, handle, os.O_PATH))
            except OSError as error:
                self.is_complete &= error.errno in (errno.ESTALE, errno.ENOENT)
                return 0
            self._resolved[handle] = os.fstat(descriptor).st_ino
            os.close(descriptor)
        return self._resolved[handle]


def _open_inodes(process: str) -> Iterator[int]:
    """Yield the inode numbers of a process's files on any file system. A `stat` could hang on one.

    Raises LookupError on a kernel that does not list them.
    """
    with open(f"/proc/{process}/maps", "rb") as mappings:
        yield from (int(line.split(maxsplit=5)[4]) for line in mappings)
    for name in os.listdir(f"/proc/{process}/fd"):
        with suppress(FileNotFoundError), open(f"/proc/{process}/fdinfo/{name}", "rb") as info:
            if not os.readlink(f"/proc/{process}/fd/{name}").startswith("/"):
                continue
            numbers = [line.split()[1] for line in info if line.startswith(b"ino:")]
            yield int(numbers[0])
