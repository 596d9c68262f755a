"""A volume's `Mark` as a JSON file in the Engine's directory for that volume, beside `_data`.

There it survives the loss of swarmpy's state directory, no container sees it, and the Engine deletes it with
the volume. All functions block.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path

import msgspec

from swarmpy.model import decoding
from swarmpy.model.streams.volumes import Mark

FILE_NAME = "swarmpy-mark.json"
_lock = threading.Lock()


def read(mountpoint: Path) -> Mark | None:
    """Return the mark of the volume at `mountpoint`, or None if it has no readable one."""
    try:
        return decoding.from_json(mountpoint.with_name(FILE_NAME).read_bytes(), Mark)
    except (OSError, msgspec.MsgspecError):
        return None


def write(mountpoint: Path, mark: Mark) -> None:
    """Replace an earlier mark, atomically and durably. Raises OSError."""
    path = mountpoint.with_name(FILE_NAME)
    with _lock:
        if (old := read(mountpoint)) is not None and old.at > mark.at:
            return
        with path.with_suffix(".new").open("wb") as file:
            file.write(msgspec.json.encode(mark))
            file.flush()
            os.fsync(file.fileno())
        path.with_suffix(".new").replace(path)
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
