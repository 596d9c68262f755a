"""The local copies that snapshots keep beside volumes, and their removal when disk space is needed.

Between snapshots, a copy serves only to make the next snapshot faster. Code that works on a copy takes a
shared lock on the volume's directory, and a locked copy is never removed. A copy that is held as a restore
point has a record file, and is removed only when the disk is full.
"""

import fcntl
import logging
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from swarmpy.model import decoding
from swarmpy.model.snapshots import DATA_DIRECTORY
from swarmpy.model.streams.snapshots import CopyRecord

logger = logging.getLogger(__name__)

DIRECTORY = "swarmpy-copy"
"""The name of a local copy's directory. It is in the Engine's directory for the volume, beside `_data`."""
OLD_CHECKPOINT = "swarmpy-checkpoint"
"""The name of the directory, also beside `_data`, in which a checkpoint used to keep a separate copy. See
docs/design/migrations.md.
"""


def path_in(home: Path, aside: int = 0) -> Path:
    """Return the directory of a volume's local copy, or of the copy that was set aside as number `aside`.

    `home` is the Engine's directory for the volume.
    """
    return home / (f"{DIRECTORY}-{aside}" if aside else DIRECTORY)


def asides(home: Path) -> list[int]:
    """Return the numbers of a volume's copies that were set aside. Blocks, and raises OSError.

    If there is a copy in `OLD_CHECKPOINT`, it is first renamed to become such a copy.
    """
    old = home / OLD_CHECKPOINT
    if record := read_record(old):
        copy = path_in(home, record.number)
        copy.mkdir(mode=0o700, exist_ok=True)
        with suppress(FileNotFoundError):  # an earlier call got that far
            old.rename(copy / DATA_DIRECTORY)
        record_path(old).rename(record_path(copy))
    numbers = (path.name.rpartition("-")[2] for path in home.glob(f"{DIRECTORY}-*"))
    return sorted(int(text) for text in numbers if text.isdecimal())


def record_path(copy: Path) -> Path:
    """Return the path of a copy's record."""
    return copy.with_suffix(".json")


def read_record(copy: Path) -> CopyRecord | None:
    """Return a copy's record, or None if it has no readable one. Blocks, and raises OSError."""
    try:
        return decoding.from_json(record_path(copy).read_bytes(), CopyRecord)
    except FileNotFoundError, msgspec.MsgspecError:
        return None


@contextmanager
def lock_file(copy: Path) -> Iterator[int]:
    """Yield the descriptor with which flock locks a copy, which need not exist yet. Raises OSError."""
    descriptor = os.open(copy.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def give_way(volumes: Path, has_room: Callable[[], bool], *, held: bool = False) -> None:
    """Remove unlocked copies from the Engine's directory `volumes` until `has_room` returns true. Blocks.

    A copy that has a record is kept. With `held`, it is removed too if its state is "complete", which means
    that it is a restore point whose restore has not begun.
    """
    for copy in volumes.glob(f"*/{DIRECTORY}*/"):
        if has_room():
            return
        # An OSError means that the copy is locked, or was removed with its volume.
        with suppress(OSError), lock_file(copy) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if (record := read_record(copy)) and not (held and record.state == "complete"):
                continue
            record_path(copy).unlink(missing_ok=True)
            shutil.rmtree(copy)
            logger.info("local copy removed for disk space: volume=%s", copy.parent.name)


def free_space(volumes: Path, wanted: int) -> int:
    """Return the free bytes, after removing unused copies if fewer than `wanted` were free. Blocks."""
    if shutil.disk_usage(volumes).free < wanted:
        give_way(volumes, lambda: shutil.disk_usage(volumes).free >= wanted)
    return shutil.disk_usage(volumes).free
