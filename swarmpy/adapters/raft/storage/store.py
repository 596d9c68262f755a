"""The Raft log on disk: journal generations, snapshots and recovery.

Everything here blocks and runs inside `Disk.run_blocking`.

A journal file, `journal/<number>.log`, is one append-only generation: a base (a complete log) followed by
records. Compaction and snapshot installation write a new generation with `Disk.replace` (write, sync, rename,
sync the directory) and then remove the old one. So does every startup, so that nothing is appended after a
torn tail or to pages whose sync failed before the restart. Startup therefore needs free space equal to the
journal's size, although a running log needs less.

Snapshots are stored as `snapshot/<index>.img`. A generation names the snapshot that it depends on, which is
made durable first.
"""

import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgpack

from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.errors import DISK_FULL_ERRNOS
from swarmpy.adapters.raft.storage.frames import CorruptError, FrameWriter, read_frames
from swarmpy.adapters.raft.storage.journal import (
    BASE_ENTRY,
    ENTRY,
    TERM,
    TRUNCATE,
    Entry,
    LogImage,
    Record,
    WriteBatch,
)
from swarmpy.adapters.raft.storage.snapshots import Snapshot, iter_chunks
from swarmpy.pki.encryption import Encryptor
from swarmpy.ports import Disk, Entropy, RaftMember, SnapshotData

logger = logging.getLogger(__name__)

_FORMAT_VERSION = 1
_BASE_FRAME_SIZE = 1024 * 1024
"""Approximate size of the frames in a generation's base, in bytes."""
_JOURNAL_NAME = re.compile(r"([0-9a-f]{16})\.log")
_SNAPSHOT_NAME = re.compile(r"([0-9a-f]{16})\.img")
_TEMP_SUFFIX = ".tmp"
"""Suffix of the file that an interrupted `Disk.replace` leaves behind."""


@dataclass(frozen=True, slots=True)
class RecoveredLog:
    """The log and snapshot found on disk; `fresh` is True if there were none."""

    image: LogImage
    snapshot: Snapshot | None
    fresh: bool

    def with_only(self, me: RaftMember, entropy: Entropy) -> LogImage:
        """Return the log plus an entry that makes `me` the only member; see `Membership.with_only`."""
        base = self.snapshot.membership if self.snapshot else Membership()
        membership = base.replay(command for command, _, _ in self.image.entries).with_only(me, entropy)
        term = self.image.term + 1
        entry = (membership.to_entry(), self.image.entries[-1][1] + 1, term)
        return LogImage(term, None, (*self.image.entries, entry), self.image.snapshot_index)


def initial_image(bootstrap_members: Sequence[RaftMember]) -> LogImage:
    """Return the initial content of a log. A joining member has no `bootstrap_members`."""
    if not bootstrap_members:
        return LogImage(0, None, (BASE_ENTRY,))
    entry = (Membership.from_members(bootstrap_members).to_entry(), 2, 1)
    return LogImage(1, None, (BASE_ENTRY, entry))


class LogStore:
    """One member's files in `folder` on `disk`. Methods block, and raise `OSError` or `CorruptError`.

    `snapshot_disk` is a second handle on the same files, for one other thread. `save_snapshot` and
    `read_blob` use only that handle and no journal state, so they may run concurrently with `write`.
    """

    def __init__(
        self, disk: Disk, folder: str, encryptor: Encryptor, node_id: str, snapshot_disk: Disk | None = None
    ) -> None:
        self._disk = disk
        self._snapshot_disk = snapshot_disk or disk
        self._journal_dir = f"{folder}/journal"
        self._snapshot_dir = f"{folder}/snapshot"
        self._encryptor = encryptor
        self._node_id = node_id
        self._generation = 0
        self._writer: FrameWriter | None = None

    # -------------------------------------------------- recovery

    def open(self) -> RecoveredLog:
        """Read and verify the log, then rewrite it as a new generation."""
        for directory in (self._journal_dir, self._snapshot_dir):
            self._disk.mkdir(directory)
            self._remove_temp_files(directory)
        generations = self._list_numbers(self._disk, self._journal_dir, _JOURNAL_NAME)
        snapshot = self.load_snapshot()
        if not generations:
            if snapshot is not None:
                raise CorruptError(
                    f"the journal in {self._journal_dir} is missing although a snapshot exists, so "
                    "this manager's votes are lost; remove this manager and rejoin it with an empty "
                    "state directory"
                )
            return RecoveredLog(LogImage(0, None, (BASE_ENTRY,)), None, fresh=True)
        self._generation = generations[-1]
        image = self._replay(generations[-1])
        if image.snapshot_index and (snapshot is None or snapshot.index < image.snapshot_index):
            raise CorruptError(
                f"snapshot {image.snapshot_index}, which the journal depends on, is missing from "
                f"{self._snapshot_dir}; remove this manager and rejoin it with an empty state directory"
            )
        image = _merge_snapshot(image, snapshot)
        self._rewrite(image)
        return RecoveredLog(image, snapshot, fresh=False)

    def _remove_temp_files(self, directory: str) -> None:
        """Remove temporary files and sync the directory.

        The previous process may have died between renaming a snapshot and syncing its directory.
        """
        for name in self._disk.list(directory):
            if name.endswith(_TEMP_SUFFIX):
                self._disk.unlink(f"{directory}/{name}")
        self._disk.sync_dir(directory)

    def load_snapshot(self) -> Snapshot | None:
        """Return the newest snapshot, if any. Raise `CorruptError` if it is damaged."""
        found = self._read_blob(self._disk)
        if found is None:
            return None
        index, blob = found
        name = self._snapshot_name(index)
        try:
            snapshot = Snapshot.from_blob(blob)
        except ValueError as error:
            raise CorruptError(f"snapshot {name} is corrupt: {error}") from error
        if snapshot.index != index:
            raise CorruptError(f"snapshot {name} has the unexpected index {snapshot.index}")
        return snapshot

    def read_blob(self) -> tuple[int, bytearray] | None:
        """Return the index and content of the newest snapshot. Raise `CorruptError` if it is damaged."""
        while True:
            try:
                return self._read_blob(self._snapshot_disk)
            except FileNotFoundError:
                # An installed snapshot replaced it. That one is durable, so the retry will find it.
                continue

    def _read_blob(self, disk: Disk) -> tuple[int, bytearray] | None:
        found = self._list_numbers(disk, self._snapshot_dir, _SNAPSHOT_NAME)
        if not found:
            return None
        return found[-1], self._decrypt_snapshot(disk, found[-1])

    def _decrypt_snapshot(self, disk: Disk, index: int) -> bytearray:
        name = self._snapshot_name(index)
        data = disk.read(name)
        blob = bytearray()
        for _, payload, _ in read_frames(
            data, self._encryptor, self._snapshot_context(index), file_name=name
        ):
            blob += payload
        return blob

    def _replay(self, generation: int) -> LogImage:
        name = self._journal_name(generation)
        data = self._disk.read(name)
        context = self._journal_context(generation)
        valid_bytes = 0

        def frames() -> Iterator[tuple[int, bytes]]:
            nonlocal valid_bytes
            for number, payload, end in read_frames(data, self._encryptor, context, file_name=name):
                yield number, payload
                valid_bytes = end

        image = replay(name, self._node_id, frames())
        if valid_bytes < len(data):
            logger.warning(
                "discarding torn, unacknowledged write at end of journal: file=%s bytes=%d",
                name,
                len(data) - valid_bytes,
            )
        return image

    @staticmethod
    def _list_numbers(disk: Disk, directory: str, pattern: re.Pattern[str]) -> list[int]:
        names = map(pattern.fullmatch, disk.list(directory))
        return sorted(int(name[1], 16) for name in names if name is not None)

    # -------------------------------------------------- writing

    def write(self, batch: WriteBatch) -> None:
        """Make one iteration's batch durable."""
        if batch.image is not None:
            self._rewrite(batch.image)
            return
        if self._writer is None:
            raise OSError("the journal is not open")
        name = self._journal_name(self._generation)
        self._disk.append(name, self._writer.frame(msgpack.packb(batch.records)))
        self._disk.sync(name)

    def save_snapshot(self, index: int, blob: SnapshotData) -> None:
        """Make a local or received snapshot durable. Older ones are removed with the next generation."""
        writer = FrameWriter(self._encryptor, self._snapshot_context(index))
        data = bytearray()
        for chunk in iter_chunks(blob):
            data += writer.frame(chunk)
        self._snapshot_disk.replace(self._snapshot_name(index), data)

    def reencrypt_snapshots(self) -> None:
        """Rewrite every snapshot with the encryptor's current key. Uses only the snapshot handle."""
        disk = self._snapshot_disk
        for index in self._list_numbers(disk, self._snapshot_dir, _SNAPSHOT_NAME):
            with suppress(FileNotFoundError):  # a new generation has superseded it
                self.save_snapshot(index, self._decrypt_snapshot(disk, index))

    def reencrypt_journal(self) -> None:
        """Write the journal as a new generation, with the encryptor's current key."""
        writer = self._writer
        successor = self._journal_name(self._generation + 1)
        if writer is None:
            raise OSError("the journal is not open")
        image = self._replay(self._generation)
        self._writer = None
        try:
            self._rewrite(image)
        except OSError:
            # Recovery reads the newest generation, so nothing may be appended to one that has a successor.
            if not self._disk.exists(successor):
                self._writer = writer
            raise

    def create(self, image: LogImage) -> None:
        """Write a new journal that starts with `image`."""
        self._rewrite(image)

    def _rewrite(self, image: LogImage) -> None:
        """Write a new generation that starts with `image`, and remove the files it supersedes."""
        generation = self._generation + 1
        writer = FrameWriter(self._encryptor, self._journal_context(generation))
        groups = _group_by_frame(image.entries)
        base = [_FORMAT_VERSION, self._node_id, len(groups), image.term, image.vote, image.snapshot_index]
        groups[0].insert(0, base)
        data = bytearray()
        for group in groups:
            data += writer.frame(msgpack.packb(group))
        try:
            self._disk.replace(self._journal_name(generation), data)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                raise
            needed_mb = 1 + (len(data) >> 20)  # reported because the disk may not look full
            raise OSError(
                error.errno, f"{error.strerror}: rewriting the journal needs {needed_mb} MB"
            ) from error
        self._generation = generation
        self._writer = writer
        for old in self._list_numbers(self._disk, self._journal_dir, _JOURNAL_NAME):
            if old < generation:
                self._disk.unlink(self._journal_name(old))
        for index in self._list_numbers(self._disk, self._snapshot_dir, _SNAPSHOT_NAME):
            if index < image.snapshot_index:
                self._disk.unlink(self._snapshot_name(index))

    # -------------------------------------------------- file names

    def _journal_name(self, generation: int) -> str:
        return f"{self._journal_dir}/{generation:016x}.log"

    def _snapshot_name(self, index: int) -> str:
        return f"{self._snapshot_dir}/{index:016x}.img"

    def _journal_context(self, generation: int) -> bytes:
        return b"\x00".join([b"swarmpy journal", self._node_id.encode(), b"%016x" % generation])

    def _snapshot_context(self, index: int) -> bytes:
        return b"\x00".join([b"swarmpy snapshot", self._node_id.encode(), b"%016x" % index])


def replay(name: str, node_id: str, frames: Iterable[tuple[int, bytes]]) -> LogImage:
    """Rebuild a log from a journal's (number, payload) frames. Raise `CorruptError` if they are invalid."""
    replayer: _Replayer | None = None
    for number, payload in frames:
        records = _decode_records(name, payload)
        if replayer is None:
            replayer = _Replayer(name, node_id, records.pop(0) if records else None)
        for record in records:
            replayer.feed(record)
        replayer.frames = number + 1
    if replayer is None or replayer.frames < replayer.base_frames:
        raise CorruptError(
            f"journal {name} is truncated inside its base; remove this manager and rejoin it with an "
            "empty state directory"
        )
    return replayer.image()


class _Replayer:
    """Rebuilds a log from the records of one generation, rejecting invalid sequences."""

    def __init__(self, name: str, node_id: str, base: Any) -> None:
        try:
            version, owner, self.base_frames, self._term, self._vote, self._snapshot_index = base
        except (TypeError, ValueError) as error:
            raise CorruptError(f"journal {name} does not begin with a base") from error
        numbers = (self.base_frames, self._term, self._snapshot_index)
        if not all(map(_is_uint, numbers)) or not _is_optional_str(self._vote):
            raise CorruptError(f"journal {name} does not begin with a base")
        if version != _FORMAT_VERSION:
            raise CorruptError(f"journal {name} has unknown format version {version}")
        if owner != node_id:
            raise CorruptError(f"journal {name} belongs to manager {owner}, not to {node_id}")
        self._file_name = name
        self._entries: list[Entry] = []
        self.frames = 0

    def feed(self, record: Record) -> None:
        """Apply one record. Raise `CorruptError` if it is inconsistent with the previous ones."""
        if not _is_record(record):
            raise CorruptError(f"journal {self._file_name} has a record of unknown kind")
        kind = record[0]
        if kind == ENTRY:
            _, index, term, command = record
            last = self._entries[-1] if self._entries else None
            if last is not None and (index != last[1] + 1 or term < last[2]):
                raise CorruptError(f"journal {self._file_name} has a gap before entry {index}")
            self._entries.append((command, index, term))
        elif kind == TRUNCATE:
            position = record[1] - self._entries[0][1] if self._entries else 0
            if not 0 < position <= len(self._entries):
                raise CorruptError(f"journal {self._file_name} truncates at missing entry {record[1]}")
            del self._entries[position:]
        elif kind == TERM:
            if record[1] < self._term:
                raise CorruptError(f"journal {self._file_name} regresses to term {record[1]}")
            self._term = record[1]
            self._vote = record[2]

    def image(self) -> LogImage:
        """Return the rebuilt log."""
        if not self._entries:
            raise CorruptError(f"journal {self._file_name} has no entries")
        return LogImage(self._term, self._vote, tuple(self._entries), self._snapshot_index)


def _decode_records(name: str, payload: bytes) -> list[Any]:
    try:
        records = msgpack.unpackb(payload, max_bin_len=len(payload))
    except Exception as error:  # msgpack raises several unrelated exception types
        raise CorruptError(f"journal {name} contains malformed records") from error
    if type(records) is not list:
        raise CorruptError(f"journal {name} contains malformed records")
    return records


def _is_uint(value: Any) -> bool:
    return type(value) is int and value >= 0


def _is_optional_str(value: Any) -> bool:
    return value is None or type(value) is str


_RECORD_SCHEMAS: Mapping[int, tuple[Callable[[Any], bool], ...]] = {
    ENTRY: (_is_uint, _is_uint, lambda command: type(command) is bytes),
    TRUNCATE: (_is_uint,),
    TERM: (_is_uint, _is_optional_str),
}


def _is_record(record: Any) -> bool:
    if type(record) is not list or not record or type(record[0]) is not int:
        return False
    schema = _RECORD_SCHEMAS.get(record[0], ())
    return len(record) == len(schema) + 1 > 1 and all(
        is_valid(part) for is_valid, part in zip(schema, record[1:], strict=True)
    )


def _merge_snapshot(image: LogImage, snapshot: Snapshot | None) -> LogImage:
    """Reconcile the log with a newer snapshot, left by a crash before the journal was rewritten."""
    if snapshot is None or snapshot.index == image.snapshot_index:
        return image
    first = image.entries[0][1]
    position = snapshot.index - first
    matches = position < len(image.entries) and image.entries[position][2] == snapshot.term
    base: Entry = (BASE_ENTRY[0], snapshot.index, snapshot.term)
    entries = image.entries if matches else (base,)
    if snapshot.term > image.term:
        return LogImage(snapshot.term, None, entries, snapshot.index)
    return LogImage(image.term, image.vote, entries, snapshot.index)


def _group_by_frame(entries: tuple[Entry, ...]) -> list[list[Record]]:
    """Convert entries to records, grouped into frames of about `_BASE_FRAME_SIZE`."""
    groups: list[list[Record]] = [[]]
    size = 0
    for command, index, term in entries:
        if size > _BASE_FRAME_SIZE:
            groups.append([])
            size = 0
        groups[-1].append([ENTRY, index, term, command])
        size += len(command) + 32
    return groups
