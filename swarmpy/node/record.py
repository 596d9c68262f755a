"""What a node remembers of its membership between restarts: one small file, replaced atomically."""

from __future__ import annotations

import asyncio
import zlib
from dataclasses import dataclass, field
from typing import Any

import msgspec

from swarmpy.ports import Disk

FILE = "node.json"
LEFT_FILE = "left.json"
"""What the record is called while this node forgets everything: who is cut off in the middle has left."""
RAFT_DIRS = ("raft/journal", "raft/snapshot")
RECORD_MISSING = (
    f"this node keeps the log of a manager, but its membership record {FILE} is missing from the state "
    "directory: put it back from a backup and restart the daemon, or leave with --force and join again"
)
UNKNOWN_ROLE_VERSION = -1
"""No word: which one it was is not known."""


class MembershipRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Membership of this node. Addresses are HOST:PORT; `managers` are (node id, address)."""

    node_id: str
    cluster_id: str
    listen: str
    advertise: str
    advertise_is_local: bool = msgspec.field(default=False, name="own")
    """Whether `advertise` was an address of this machine when it was chosen: if the machine loses it, it has
    another one. One that was not is translated by somebody else, and stays."""
    managers: tuple[tuple[str, str], ...] = ()
    generation: int = msgspec.field(default=0, name="seat")
    """How often this node gave up a seat in the log: see model.ids.seat_id."""
    has_log: bool = msgspec.field(default=False, name="logged")
    """Whether the log of this seat was on the disk: without it, its promises and votes are forgotten."""
    role_versions: tuple[int, ...] = msgspec.field(default=(), name="words")
    """`role_given` (objects.Node) of each role that this node was told, the present one last."""
    joined_role_version: int = msgspec.field(default=UNKNOWN_ROLE_VERSION, name="seat_word")
    """The one by which it took its seat."""
    leaving_raft: bool = msgspec.field(default=False, name="spent")
    """Whether the seat is being given up: its log may be gone already."""


class _Envelope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What is in the file: the record, and the CRC-32 of its text. A disk that changes a letter of an id or
    an address would make this another node, which nothing else would notice."""

    record: msgspec.Raw
    crc32: int


def load(disk: Disk) -> MembershipRecord | None:
    """The record; None outside a cluster. Raises ValueError with a sentence where it is damaged or lost."""
    if not disk.exists(FILE):
        if has_raft_log(disk) and not disk.exists(LEFT_FILE):
            raise ValueError(RECORD_MISSING)
        return None
    try:
        envelope = msgspec.json.decode(disk.read(FILE), type=_Envelope)
        if zlib.crc32(envelope.record) != envelope.crc32:
            raise ValueError("its checksum does not match")
        return msgspec.json.decode(envelope.record, type=MembershipRecord)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise ValueError(
            f"this node's membership record is damaged ({error}): leave with --force and join again"
        ) from error


def has_raft_log(disk: Disk) -> bool:
    """Whether there is a manager's log. Raises OSError."""
    # a disk of their own may be mounted there, fresh
    return any(set(disk.list(directory)) - {"lost+found"} for directory in RAFT_DIRS)


def save(disk: Disk, record: MembershipRecord) -> None:
    """Keep the record, durably."""
    disk.mkdir("")
    text = msgspec.json.encode(record)
    disk.replace(FILE, msgspec.json.encode(_Envelope(msgspec.Raw(text), zlib.crc32(text))))


@dataclass
class RecordStore:
    """The record of a node that runs. Several parts of it change it, each its own fields, and nobody's change
    undoes another's, neither here nor on the disk."""

    disk: Disk
    current: MembershipRecord
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def update_in_memory(self, **fields: Any) -> None:
        """What a leader tells: known at once, on the disk with the next change."""
        self.current = msgspec.structs.replace(self.current, **fields)

    async def update(self, **fields: Any) -> None:
        """These fields, once they are on the disk. Raises OSError, and has changed nothing."""
        async with self._lock:
            updated = msgspec.structs.replace(self.current, **fields)
            await self.disk.run_blocking(lambda: save(self.disk, updated))
            self.current = msgspec.structs.replace(self.current, **fields)
