"""A program that flushes a file system as soon as a file on it is complete: `writeback.py DIRECTORY`.

Most programs never call fsync, and the kernel keeps their writes in memory for 30 s, where DRBD does not see
them. This flushes after a file that was open for writing is closed or a file is renamed, and otherwise once a
second. Mounting with `sync` would instead make every write of a database wait for both disks.

For each line of its input, it also makes a test write, and prints the errno or 0.

It runs without site packages, and imports little, because one runs for each volume.
"""

import ctypes
import os
import select
import sys
import threading
import time

INTERVAL = 1.0
"""Seconds after which it flushes in any case, for files that stay open."""
MIN_PAUSE = 0.02
"""Seconds between flushes. After a slower flush, it pauses for as long as that took."""
TEST_FILE = "write-test"
_BLOCK_BYTES = 4096
_FAN_REPORT_FID = 0x200
"""Events then carry no descriptor, which would have to be opened and closed."""
_FAN_MARK_ADD, _FAN_MARK_FILESYSTEM = 0x1, 0x100
_FAN_CLOSE_WRITE, _FAN_MOVED_TO = 0x8, 0x80

_libc = ctypes.CDLL(None)


def _watch(directory: int, poller: select.poll) -> None:
    """Register a fanotify descriptor for the whole file system, if the kernel has that."""
    events = _libc.fanotify_init(_FAN_REPORT_FID, os.O_RDONLY)
    mask = ctypes.c_uint64(_FAN_CLOSE_WRITE | _FAN_MOVED_TO)
    if not _libc.fanotify_mark(events, _FAN_MARK_ADD | _FAN_MARK_FILESYSTEM, mask, directory, None):
        poller.register(events, select.POLLIN)


def _write_block(directory: int) -> int:
    try:
        file = os.open(TEST_FILE, os.O_WRONLY | os.O_CREAT | os.O_DSYNC, 0o600, dir_fd=directory)
        with open(file, "wb") as stream:
            stream.write(bytes(_BLOCK_BYTES))
    except OSError as error:
        return error.errno or 0
    return 0


def _serve_test_writes(directory: int) -> None:
    """Also write beside the backing files: a loop device goes on overwriting those after ext4 has failed."""
    storage = os.open("..", os.O_PATH, dir_fd=directory)
    for _ in sys.stdin:
        os.write(sys.stdout.fileno(), b"%d\n" % (_write_block(directory) or _write_block(storage)))


def main(path: str) -> None:
    """Flush until killed. An I/O error is left for the programs that wrote to find."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    threading.Thread(target=_serve_test_writes, args=(directory,), daemon=True).start()
    poller = select.poll()
    _watch(directory, poller)
    while True:
        started = time.monotonic()
        _libc.syncfs(directory)
        time.sleep(max(MIN_PAUSE, time.monotonic() - started))
        for events, _ in poller.poll(1000 * INTERVAL):
            os.read(events, 1 << 20)


if __name__ == "__main__":
    main(sys.argv[1])
