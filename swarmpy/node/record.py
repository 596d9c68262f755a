"""The node's persistent membership record: one small file, replaced atomically."""

import asyncio
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import msgspec

from swarmpy.model import decoding
from swarmpy.ports import Disk

FILE = "node.json"
LEFT_FILE = "left.json"
"""The record is renamed to this during a wipe, so that an interrupted wipe still counts as having left."""
DUPLICATE_FILE = "duplicate"
"""Holds the leader's error on a machine that is a copy of another node. It keeps the identity unused."""
RAFT_DIRS = ("raft/journal", "raft/snapshot")
RECORD_MISSING = (
    f"this node has a manager's Raft log, but its membership record {FILE} is missing from the state "
    "directory: restore it from a backup and restart the daemon, or leave with --force and join again"
)
UNKNOWN_ROLE_VERSION = -1
"""Placeholder for a role version that is not known."""


class MembershipRecord(msgspec.Struct, frozen=True, kw_only=True):
    """This node's membership. Addresses are HOST:PORT, and `managers` are (node ID, address) pairs."""

    node_id: str
    cluster_id: str
    listen: str
    advertise: str
    advertise_is_local: bool = msgspec.field(default=False, name="own")
    """Whether `advertise` was a local address when it was chosen. If so, losing it means that the host's
    address changed. Otherwise it is a NAT address and is kept.
    """
    managers: tuple[tuple[str, str], ...] = ()
    generation: int = msgspec.field(default=0, name="seat")
    """Number of times this node has left the Raft group; see `model.ids.raft_member_id`."""
    has_log: bool = msgspec.field(default=False, name="logged")
    """Whether this member has had a Raft log on disk. Losing it loses the member's votes and acknowledged
    entries.
    """
    role_versions: tuple[int, ...] = msgspec.field(default=(), name="words")
    """The `objects.Node.role_version` of each role received, the current one last."""
    joined_role_version: int = msgspec.field(default=UNKNOWN_ROLE_VERSION, name="seat_word")
    """The role version under which this node joined the Raft group."""
    leaving_raft: bool = msgspec.field(default=False, name="spent")
    """Whether the Raft membership is being discarded. The log may already be deleted."""


class _Envelope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The file format: the record and the CRC-32 of its JSON. Nothing else would detect a corrupted ID or
    address.
    """

    record: msgspec.Raw
    crc32: int


def load(disk: Disk) -> MembershipRecord | None:
    """Load the record, or return None if not in a cluster. Raises ValueError if it is corrupt or lost."""
    if not disk.exists(FILE):
        if has_raft_log(disk) and not disk.exists(LEFT_FILE):
            raise ValueError(RECORD_MISSING)
        return None
    try:
        envelope = decoding.from_json(disk.read(FILE), _Envelope)
        if zlib.crc32(envelope.record) != envelope.crc32:
            raise ValueError("checksum mismatch")
        return decoding.from_json(envelope.record, MembershipRecord)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise ValueError(
            f"this node's membership record is corrupt ({error}): leave with --force and join again"
        ) from error


def has_raft_log(disk: Disk) -> bool:
    """Return whether the disk has a Raft log. Raises OSError."""
    # A newly formatted file system may be mounted there.
    return any(set(disk.list(directory)) - {"lost+found"} for directory in RAFT_DIRS)


def save(disk: Disk, record: MembershipRecord) -> None:
    """Write the record atomically and durably."""
    disk.mkdir("")
    text = msgspec.json.encode(record)
    disk.replace(FILE, msgspec.json.encode(_Envelope(msgspec.Raw(text), zlib.crc32(text))))


@contextmanager
def saved_last(disk: Disk, record: MembershipRecord) -> Iterator[None]:
    """Save the record after the block, which writes a Raft log. After a crash in between, the node is not in
    a cluster, and the files count as leftovers.
    """
    disk.replace(LEFT_FILE, b"")
    yield
    save(disk, record)
    disk.unlink(LEFT_FILE)


@dataclass
class RecordStore:
    """A running node's membership record. Concurrent updates of different fields never overwrite each other,
    in memory or on disk.
    """

    disk: Disk
    current: MembershipRecord
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def update_in_memory(self, **fields: Any) -> None:
        """Update `fields` in memory. They are persisted by the next `update`."""
        self.current = msgspec.structs.replace(self.current, **fields)

    async def update(self, **fields: Any) -> None:
        """Persist `fields`, then update them in memory. Raises OSError without changing anything."""
        async with self._lock:
            updated = msgspec.structs.replace(self.current, **fields)
            await self.disk.run_blocking(lambda: save(self.disk, updated))
            self.current = msgspec.structs.replace(self.current, **fields)
