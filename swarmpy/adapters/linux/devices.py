"""ports.HostDevices on Linux: finds the device files that `--allow-device` patterns match."""

import asyncio
import glob
import logging
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

from swarmpy.model.labels.devices import MAX_PRESENT
from swarmpy.model.objects import DeviceAccess

logger = logging.getLogger(__name__)

MAX_FILES = 20_000
"""Maximum files that one scan examines."""


class DeviceFiles:
    """Scans the file system for the character and block devices that `patterns` cover."""

    def __init__(self, privileged: bool, patterns: Iterable[str]) -> None:
        self._privileged = privileged
        self._patterns = tuple(dict.fromkeys(patterns))
        self._warned = False

    async def scan(self) -> DeviceAccess:
        """Return the flags and the devices that exist now."""
        present = await asyncio.to_thread(self._find) if self._patterns else {}
        return DeviceAccess(privileged=self._privileged, patterns=self._patterns, present=present)

    def _find(self) -> dict[str, str]:
        found: dict[str, str] = {}
        paths = list(islice(self._candidates(), MAX_FILES))
        for path in paths:
            with suppress(OSError):  # a dangling link, or a device that was just unplugged
                real = os.path.realpath(path, strict=True)
                if stat.S_IFMT(os.lstat(real).st_mode) in (stat.S_IFCHR, stat.S_IFBLK):
                    found[path] = real
        if (len(found) > MAX_PRESENT or len(paths) == MAX_FILES) and not self._warned:
            self._warned = True
            logger.warning("some devices are ignored, narrow --allow-device: limit=%d", MAX_PRESENT)
        return dict(sorted(found.items())[:MAX_PRESENT])

    def _candidates(self) -> Iterator[str]:
        """Yield the matches and the files below them, except in mounts such as /dev/pts and /dev/shm."""
        for pattern in self._patterns:
            if not pattern.startswith("/"):
                continue
            for match in glob.iglob(pattern):
                yield match
                if os.path.islink(match) and match != pattern:
                    continue  # such as /dev/fd
                for directory, children, files in os.walk(match):
                    children[:] = [name for name in children if not os.path.ismount(f"{directory}/{name}")]
                    yield from (f"{directory}/{name}" for name in files)
