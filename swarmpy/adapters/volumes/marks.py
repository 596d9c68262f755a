"""A volume's `Mark` as a JSON file in the Engine's directory for that volume, beside `_data`.

There it survives the loss of swarmpy's state directory, no container sees it, and the Engine deletes it with
the volume. All functions block.
"""

import threading
from pathlib import Path

import msgspec

from swarmpy.adapters.volumes import files
from swarmpy.model import decoding
from swarmpy.model.streams.volumes import Mark

FILE_NAME = "swarmpy-mark.json"
_lock = threading.Lock()


def read(mountpoint: Path) -> Mark | None:
    """Return the mark of the volume at `mountpoint`, or None if it has no readable one."""
    try:
        return decoding.from_json(mountpoint.with_name(FILE_NAME).read_bytes(), Mark)
    except OSError, msgspec.MsgspecError:
        return None


def write(mountpoint: Path, mark: Mark) -> None:
    """Replace an earlier mark, atomically and durably. Raises OSError."""
    path = mountpoint.with_name(FILE_NAME)
    with _lock:
        if (old := read(mountpoint)) is not None and old.at > mark.at:
            return
        files.write_durably(path, msgspec.json.encode(mark))
