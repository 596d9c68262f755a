"""The daemon's side of extras.py: running it, and choosing the sparse files that restic must not write."""

from __future__ import annotations

import asyncio
import re
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import swarmpy
from swarmpy.adapters.linux import children
from swarmpy.features.snapshots.adapter.restic import extras
from swarmpy.features.snapshots.adapter.restic.extras import Entry, Extras
from swarmpy.features.snapshots.adapter.restic.process import PYTHON
from swarmpy.features.snapshots.port.restic import ResticError

LARGE_HOLE_BYTES = 256 << 20


def script(module: str = extras.__name__) -> tuple[str, ...]:
    """Return the command that calls the `main` of a module that needs only the standard library."""
    code = f"import sys; sys.path.append(sys.argv[1]); from {module} import main; main(*sys.argv[2:])"
    return *PYTHON, "-X", "utf8", "-c", code, str(Path(swarmpy.__file__).parents[1])


async def run_script(
    failure: str, *arguments: str, stdin: bytes = b"", module: str = extras.__name__
) -> bytes:
    """Run a script at low priority and return its output. Raises ResticError, beginning with `failure`."""
    pipe = asyncio.subprocess.PIPE
    command = (*children.ends_with_daemon("INT"), *script(module), *arguments)
    try:
        process = await children.start(children.BACKGROUND, *command, stdin=pipe, stdout=pipe, stderr=pipe)
    except OSError as error:
        raise ResticError(f"{failure}: {error}") from error
    try:
        output, errors = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
    if process.returncode:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise ResticError(f"{failure}: {reason or 'it was interrupted'}")
    return output


@asynccontextmanager
async def recorded(directory: str, entry: str, *, live: bool) -> AsyncIterator[int]:
    """Keep the extras of DIRECTORY/ENTRY beside it during the block, and yield the bytes of its data."""
    path = Path(directory, extras.FILE)
    arguments = ("scan", f"{directory}/{entry}", str(path), *(["live"] if live else []))
    try:
        yield int(await run_script("cannot read the volume", *arguments))
    finally:
        with suppress(OSError):
            await asyncio.to_thread(path.unlink)


def written_separately(found: Extras, free: int) -> list[Entry]:
    """Return the sparse files to write past `restic restore`, on a disk with `free` bytes.

    restic fills holes: before 0.15 all, and later still those of files without a long run of zeros. They are
    dug again afterwards, but must fit meanwhile. Each file that is written separately takes a process.
    """
    sparse = [entry for entry in found.entries if entry.holes and entry.paths and stat.S_ISREG(entry.mode)]
    room = (free - found.data) // 2
    chosen = []
    for entry in sorted(sparse, key=lambda entry: entry.holes):
        if entry.holes > room or entry.holes > max(LARGE_HOLE_BYTES, entry.data):
            chosen.append(entry)
        else:
            room -= entry.holes
    return chosen


def exclusion(path: str) -> str:
    """Return the option with which restic leaves out exactly this absolute path."""
    return "--exclude=" + re.sub(r"[\\*?\[\]]", r"\\\g<0>", path)
