"""The local copies that snapshots keep beside volumes, and their removal when anything else needs the space.

Between snapshots, a copy only makes the next one faster. During one, it may be the only copy of that moment,
so the snapshot holds a shared lock on the volume's directory, and a locked copy is left alone.
"""

import fcntl
import logging
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

logger = logging.getLogger(__name__)

DIRECTORY = "swarmpy-copy"
"""In the Engine's directory for a volume, beside `_data`."""


@contextmanager
def lock_file(copy: Path) -> Iterator[int]:
    """Yield the descriptor with which flock locks a copy, which need not exist yet. Raises OSError."""
    descriptor = os.open(copy.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def give_way(volumes: Path, has_room: Callable[[], bool]) -> None:
    """Remove unused copies from the Engine's directory `volumes` until `has_room` is true. Blocks."""
    for copy in volumes.glob(f"*/{DIRECTORY}"):
        if has_room():
            return
        # It may be in use, or have been removed with its volume.
        with suppress(OSError), lock_file(copy) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(copy)
            logger.info("local copy removed for disk space: volume=%s", copy.parent.name)


def free_space(volumes: Path, wanted: int) -> int:
    """Return the free bytes, after removing unused copies if fewer than `wanted` were free. Blocks."""
    if shutil.disk_usage(volumes).free < wanted:
        give_way(volumes, lambda: shutil.disk_usage(volumes).free >= wanted)
    return shutil.disk_usage(volumes).free
