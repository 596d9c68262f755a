"""ports.SandboxWatcher: wait until a container's network namespace is mounted.

The Engine reports the namespace's path early. A hook mounts the namespace there later, after the container is
created and before its process starts. Polling /proc/self/mountinfo wakes the watcher on every mount change.
"""

import asyncio
import errno
import logging
import os
import select
import threading
import time
from contextlib import suppress

from swarmpy.adapters.linux.netns import PROCESS_NETNS

logger = logging.getLogger(__name__)

MOUNTINFO = "/proc/self/mountinfo"
RETRY_INTERVAL = 0.5
"""Seconds between attempts to open `MOUNTINFO`."""


def is_mounted(path: str) -> bool:
    """Return whether a network namespace is mounted at `path`."""
    try:
        return os.stat(path).st_dev == os.stat(PROCESS_NETNS).st_dev
    except OSError:
        return False


class MountWatcher:
    """Watches mount changes on one thread, which runs only while there are waiters."""

    def __init__(self) -> None:
        self._waiters: dict[str, list[tuple[asyncio.AbstractEventLoop, asyncio.Future[None]]]] = {}
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._wake_fd = -1

    async def wait_for(self, path: str, *, timeout: float) -> bool:
        """Return True once the namespace is mounted, or False after `timeout` seconds."""
        if is_mounted(path):
            return True
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(timeout):
                self._add_waiter(path, asyncio.get_running_loop(), future)
                await future
        except TimeoutError:
            pass
        except OSError as error:
            logger.warning("cannot wait for network namespace: path=%s error=%s", path, error)
        finally:
            self._remove_waiter(path, future)
        return is_mounted(path)

    def _add_waiter(self, path: str, loop: asyncio.AbstractEventLoop, future: asyncio.Future[None]) -> None:
        with self._lock:
            self._waiters.setdefault(path, []).append((loop, future))
            if self._thread is None:
                self._start_thread()
            else:
                os.eventfd_write(self._wake_fd, 1)  # its last check may predate this waiter

    def _start_thread(self) -> None:
        self._wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        thread = threading.Thread(target=self._watch, name="mounts", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            os.close(self._wake_fd)
            raise OSError(errno.EAGAIN, "cannot start a thread") from error
        self._thread = thread

    def _remove_waiter(self, path: str, future: asyncio.Future[None]) -> None:
        with self._lock:
            remaining = [item for item in self._waiters.get(path, []) if item[1] is not future]
            if remaining:
                self._waiters[path] = remaining
            else:
                self._waiters.pop(path, None)
            if self._thread is not None and not self._waiters:
                os.eventfd_write(self._wake_fd, 1)  # no waiters left: let the thread exit

    def _watch(self) -> None:
        while True:
            try:
                return self._poll_mounts()
            except OSError as error:  # transient, e.g. out of file descriptors
                logger.warning("cannot watch mounts, retrying: error=%s", error)
                time.sleep(RETRY_INTERVAL)

    def _poll_mounts(self) -> None:
        with open(MOUNTINFO, "rb") as mounts:
            poll = select.poll()
            poll.register(mounts, select.POLLPRI | select.POLLERR)
            poll.register(self._wake_fd, select.POLLIN)
            while True:
                with self._lock:
                    if not self._waiters:
                        os.close(self._wake_fd)
                        self._thread = None
                        return
                    ready = {
                        path: list(entries) for path, entries in self._waiters.items() if is_mounted(path)
                    }
                for waiters in ready.values():
                    for loop, future in waiters:
                        with suppress(RuntimeError):  # the waiter's loop is closed
                            loop.call_soon_threadsafe(_resolve, future)
                with self._lock:
                    for path in ready:
                        self._waiters.pop(path, None)
                    if not self._waiters:
                        continue
                poll.poll()
                with suppress(BlockingIOError):
                    os.eventfd_read(self._wake_fd)


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
