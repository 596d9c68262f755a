"""Waiting for a container's network namespace: ports.Sandboxes.

The Engine tells a container's namespace by a path at which it is mounted only later, by a hook between the
making of the container and its process. The kernel says at once when any mount changes: whoever polls
/proc/self/mountinfo is woken. What does not belong here: what is done in the namespace then.
"""

from __future__ import annotations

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
"""Seconds between attempts to read them."""


def is_mounted(path: str) -> bool:
    """Whether a network namespace can be entered at the path."""
    try:
        return os.stat(path).st_dev == os.stat(PROCESS_NETNS).st_dev
    except OSError:
        return False


class MountWatcher:
    """One thread that waits for mounts while anybody waits for a namespace."""

    def __init__(self) -> None:
        self._waiters: dict[str, list[tuple[asyncio.AbstractEventLoop, asyncio.Future[None]]]] = {}
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._wake_fd = -1

    async def wait_for(self, path: str, *, timeout: float) -> bool:
        """Return True once the namespace can be entered, False after `patience` seconds."""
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
            logger.warning("nobody waits for %s: %s", path, error)
        finally:
            self._remove_waiter(path, future)
        return is_mounted(path)

    def _add_waiter(self, path: str, loop: asyncio.AbstractEventLoop, future: asyncio.Future[None]) -> None:
        with self._lock:
            self._waiters.setdefault(path, []).append((loop, future))
            if self._thread is None:
                self._start_thread()
            else:
                os.eventfd_write(self._wake_fd, 1)  # it may have looked before we were there

    def _start_thread(self) -> None:
        self._wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        thread = threading.Thread(target=self._watch, name="mounts", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            os.close(self._wake_fd)
            raise OSError(errno.EAGAIN, "the machine has no thread left for it") from error
        self._thread = thread

    def _remove_waiter(self, path: str, future: asyncio.Future[None]) -> None:
        with self._lock:
            remaining = [item for item in self._waiters.get(path, []) if item[1] is not future]
            if remaining:
                self._waiters[path] = remaining
            else:
                self._waiters.pop(path, None)
            if self._thread is not None and not self._waiters:
                os.eventfd_write(self._wake_fd, 1)  # nobody waits: the thread ends

    def _watch(self) -> None:
        while True:
            try:
                return self._poll_mounts()
            except OSError as error:  # no free descriptor, say: there will be one
                logger.warning("mounts cannot be watched yet: %s", error)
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
                        with suppress(RuntimeError):  # the loop ended: nobody waits there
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
