"""Periodic test writes, which tell a failed or hung file system from a full or slow one."""

import asyncio
import errno
import os
from collections.abc import Callable, Coroutine

INTERVAL = 5.0
"""Seconds between test writes."""
RETRY_INTERVAL = 1.0
"""Seconds before a write that has failed for the first time is repeated."""
LATE_AFTER = 2
HUNG_AFTER = 20
"""Seconds after which a write is late, and after which it hangs."""
_FAULTS = frozenset({errno.EIO, errno.EROFS, errno.ENXIO, errno.ENODEV, errno.EUCLEAN, errno.EBADMSG})
"""The errors of a broken disk. File systems report corruption with the last two."""


class WriteProbe:
    """Repeats `write`, which raises OSError, one call at a time. Calls `on_result` after each finding."""

    def __init__(
        self, write: Callable[[], Coroutine[None, None, None]], on_result: Callable[[], None]
    ) -> None:
        self._write = write
        self._on_result = on_result
        self.error = ""
        """Why the last two writes have failed, or ""."""
        self.passes = 0
        """The number of writes that have ended well since one failed or hung."""
        self._has_failed = False
        self._waited = 0

    @property
    def hangs(self) -> bool:
        """Whether the present write has taken `HUNG_AFTER` seconds."""
        return self._waited >= HUNG_AFTER

    @property
    def is_suspect(self) -> bool:
        """Whether the last write has failed, or the present one is late."""
        return self._has_failed or self._waited >= LATE_AFTER

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            error = await self._attempt()
            self.error = error if self._has_failed else ""
            self.passes = 0 if error else self.passes + 1
            self._has_failed = bool(error)
            self._on_result()
            await asyncio.sleep(RETRY_INTERVAL if error and not self.error else INTERVAL)

    async def _attempt(self) -> str:
        """Write once, and return the disk's error or "".

        The wait is counted in steps, so that a pause of the whole machine is not taken for a hung disk.
        """
        write = asyncio.create_task(self._write(), name="test-write")
        try:
            while not (await asyncio.wait([write], timeout=LATE_AFTER))[0]:
                self._waited += LATE_AFTER
                if self.hangs:
                    self.passes = 0
                self._on_result()
            write.result()
        except OSError as error:
            if error.errno in _FAULTS:
                return os.strerror(error.errno)
        finally:
            self._waited = 0
            write.cancel()
        return ""
