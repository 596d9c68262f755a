"""The daemon's side of extras.py: running it, and choosing the sparse files that restic must not write."""

import asyncio
import re
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarmpy.features.snapshots.adapter.restic import extras
from swarmpy.features.snapshots.adapter.restic.extras import Entry, Extras
from swarmpy.features.snapshots.adapter.scripts import run_script

LARGE_HOLE_BYTES = 256 << 20


@asynccontextmanager
async def recorded(directory: str, entry: str, *, live: bool) -> AsyncIterator[int]:
    """Keep the extras of DIRECTORY/ENTRY beside it during the block, and yield the bytes of its data."""
    path = Path(directory, extras.FILE)
    arguments = ("scan", f"{directory}/{entry}", str(path), *(["live"] if live else []))
    try:
        yield int(await run_script(extras, "cannot read the volume", *arguments))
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
