"""Runs the system's programs, and turns their failures and the kernel's into `ReplicaError`."""

import asyncio
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux import children
from swarmpy.features.replication.port import ReplicaError
from swarmpy.ports import EngineError, NetworkError, VolumeError

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_MAX_MESSAGE_LENGTH = 400
_BULK_PROGRAMS = ("rm",)
"""A failover may wait for any other."""


@contextmanager
def errors(action: str) -> Iterator[None]:
    """Raise the block's errors as "cannot `action`: why"."""
    try:
        yield
    except OSError as error:
        raise ReplicaError(f"cannot {action}: {error.strerror or error}") from error
    except (ReplicaError, EngineError, NetworkError, VolumeError) as error:
        raise ReplicaError(f"cannot {action}: {error}") from error


async def start(
    program: str, *arguments: str | int | Path, has_input: bool = False
) -> asyncio.subprocess.Process:
    """Start a program in a session of its own, with pipes for its output and, if asked, its input."""
    path = shutil.which(program, path=PATH)
    if path is None:
        raise ReplicaError(f"{program} is not installed: run `swarmpy doctor` on that node")
    pipe = asyncio.subprocess.PIPE
    return await children.start(
        children.BULK if program in _BULK_PROGRAMS else children.ESSENTIAL,
        path,
        *map(str, arguments),
        stdin=pipe if has_input else asyncio.subprocess.DEVNULL,
        stdout=pipe,
        stderr=pipe,
        env={"LC_ALL": "C", "PATH": PATH},
    )


def kill(process: asyncio.subprocess.Process) -> None:
    """Kill a program and its children, without waiting: one that uses a frozen device cannot exit."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


async def run(program: str, *arguments: str | int | Path) -> str:
    """Run a program and return its output. An error never repeats the arguments, which may hold a secret."""
    process = await start(program, *arguments)
    try:
        output, complaint = await process.communicate()
    finally:
        kill(process)
    if process.returncode:
        reason = " ".join(complaint.decode(errors="replace").split())[-_MAX_MESSAGE_LENGTH:]
        raise ReplicaError(f"{program}: {reason or f'exit status {process.returncode}'}")
    return output.decode(errors="replace")
