"""Child processes that are confined to a volume's directory (confine.py), and their error messages."""

import asyncio
import os
import re
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Callable, Container
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux import children
from swarmpy.adapters.volumes import confine
from swarmpy.ports import MAX_CHUNK_BYTES, VolumeError

PATH = "/usr/local/bin:/usr/bin:/bin"
_NOISE = re.compile(r"Exiting with failure|exiting now|^rsync error: some files|^$")
_HINTS = {
    "changed as we read|removed before we read|shrank by": "use --stop for a volume that is being written to",
    "Wrote only|No space left": "the disk is full: free some space",
    "is compressed": "decompress it first",
    "tar: unrecognized option": "install GNU tar 1.27 or later",
}
"""Advice for errors, by pattern."""
_MAX_MESSAGE_BYTES = 600

ErrorFilter = Callable[[bytes], bytes]
"""Receives each part of a process's error output, and returns what belongs in its error message."""


class Child:
    """A child process with pipes, whose error output is collected. Output that matches `fatal` ends it."""

    def __init__(
        self, process: asyncio.subprocess.Process, fatal: re.Pattern[bytes] | None, error_filter: ErrorFilter
    ) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process = process
        self._fatal = fatal
        self._error_filter = error_filter
        self.stdin = process.stdin
        self.stdout = process.stdout
        self._errors = b""
        self._failed = False
        self._collector = asyncio.create_task(self._collect_errors())

    async def _collect_errors(self) -> None:
        assert self._process.stderr is not None
        while data := await self._process.stderr.read(MAX_CHUNK_BYTES):
            if not self._failed:
                text = self._errors + self._error_filter(data)
                self._errors = text[-_MAX_MESSAGE_BYTES:]
                if self._fatal is not None and self._fatal.search(text):
                    self._failed = True
                    self._kill()

    def _kill(self) -> None:
        if self._process.returncode is None:  # afterwards, its ID may be another's
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)

    async def write(self, data: bytes) -> bool:
        """Write to the process, and return whether it is still reading."""
        if self.stdin.is_closing():
            return False
        with suppress(ConnectionError):
            self.stdin.write(data)
            await self.stdin.drain()
            return True
        return False

    async def failure(self, accepted: Container[int] = (0,)) -> str:
        """Wait for the process to exit, and return its error message, or "" if its status is `accepted`."""
        status = await self._process.wait()
        await asyncio.wait([self._collector])
        if status in accepted and not self._failed:
            return ""
        text = self._errors.decode(errors="replace")
        lines = [line for line in dict.fromkeys(text.splitlines()) if not _NOISE.search(line)]
        hints = [hint for pattern, hint in _HINTS.items() if re.search(pattern, "".join(lines))]
        return "; ".join(lines + hints) or f"exit status {status}"

    async def close(self) -> None:
        """Kill the process and its children if it is still running, and wait until they are gone."""
        self._kill()
        self.stdin.close()
        while await self.stdout.read(MAX_CHUNK_BYTES):  # `wait` also waits for the pipes to close
            pass
        await self.failure()
        with suppress(ConnectionError):  # asyncio would log an error that nobody retrieves
            await self.stdin.wait_closed()


@asynccontextmanager
async def run(
    directory: Path,
    *command: str,
    writable: bool = False,
    basis: Path | None = None,
    fatal: re.Pattern[bytes] | None = None,
    error_filter: ErrorFilter = bytes,
) -> AsyncIterator[Child]:
    """Run `command` confined to `directory`. It can also read `basis`. Raises VolumeError."""
    program = command[0]
    path = shutil.which(command[0], path=PATH)
    if path is None:
        raise VolumeError(f"{program} is not installed: install it on that node")
    pipe = asyncio.subprocess.PIPE
    access = "rw" if writable else "ro"
    try:
        process = await children.start(
            children.BULK,
            sys.executable,
            "-I",
            "-S",
            confine.__file__,
            access,
            directory,
            basis or "",
            path,
            *command[1:],
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            env={"LC_ALL": "C", "PATH": PATH},
            limit=MAX_CHUNK_BYTES,
        )
    except OSError as error:
        raise VolumeError(f"cannot start {program}: {error}") from error
    child = Child(process, fatal, error_filter)
    try:
        yield child
    finally:
        await child.close()
