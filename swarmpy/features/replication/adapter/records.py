"""What the adapter remembers about each copy: one JSON file on disk, and one in /run for this boot."""

import logging
import os
import threading
from pathlib import Path

import msgspec

from swarmpy.adapters.volumes.files import sync_directory
from swarmpy.model import decoding
from swarmpy.model.drbd import Link

logger = logging.getLogger(__name__)


class Record(msgspec.Struct, kw_only=True):
    """What survives a reboot."""

    volume: str
    storage: str
    """The directory of the backing files."""
    reserved: int = 0
    """0 until the backing files are complete."""
    failed: bool = False
    directory: str = ""
    """The directory of the Engine's volume, for as long as that volume represents this copy."""
    copied_out: bool = False


class Runtime(msgspec.Struct, kw_only=True):
    """What lasts as long as the kernel's resource."""

    minor: int
    attached: bool = False
    """Whether the DRBD resource has ever had its disk attached. If so, being diskless now means a failure."""
    ahead: bool = False
    """Whether the copy had taken writes without its peer, according to its metadata when it was attached."""
    synchronous: bool = False
    """Whether each write to its backing file is durable once it has completed."""
    link: Link | None = None
    size: int = 0
    """The size in bytes for which the mounted file system was created or last grown."""


class Files[T: (Record, Runtime)]:
    """The values in one directory, by ID. They are read once, and written by `save`, which blocks."""

    def __init__(self, directory: Path, kind: type[T]) -> None:
        self.values: dict[str, T] = {}
        self._directory = directory
        self._lock = threading.Lock()
        for path in sorted(directory.glob("*.json")):
            try:
                self.values[path.stem] = decoding.from_json(path.read_bytes(), kind)
            except (OSError, msgspec.MsgspecError) as error:
                logger.warning("cannot read the record of a replica: path=%s error=%s", path, error)

    def save(self, copy_id: str) -> None:
        """Write the present value atomically and durably, or remove its file. Raises OSError."""
        path = self._directory / f"{copy_id}.json"
        with self._lock:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if (value := self.values.get(copy_id)) is None:
                path.unlink(missing_ok=True)
            else:
                with path.with_suffix(".new").open("wb") as file:
                    file.write(msgspec.json.encode(value))
                    file.flush()
                    os.fsync(file.fileno())
                path.with_suffix(".new").replace(path)
            sync_directory(self._directory)
            sync_directory(self._directory.parent)
