"""Journals with the file offset of each write, for tests that corrupt them."""

import copy

from swarmpy.adapters.raft.entries import REGULAR
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, Journal, LogImage
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.pki.encryption import AesGcmEncryptor
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from tests.adapters.raft.crashing import MEMBERSHIP

KEY = bytes(range(32))


class WrittenJournal:
    """A journal of `count` entries, one write each, and the file offset of each write."""

    def __init__(self, count: int = 4, *, size: int = 40, node: str = "m1") -> None:
        self.platter = SimStorage("damage")
        store = self.store(node=node)
        store.open()
        store.create(LogImage(1, node, (BASE_ENTRY,)))
        journal = Journal(LogImage(1, node, (BASE_ENTRY,)))
        self.starts: list[int] = []
        for number in range(count):
            self.starts.append(len(self.data))
            journal.add(REGULAR + b"%d " % number * size, number + 2, 1)
            batch = journal.take_batch()
            assert batch is not None
            store.write(batch)
        self.entry_values = [b"%d " % number * size for number in range(count)]

    def store(self, key: bytes = KEY, node: str = "m1") -> LogStore:
        return LogStore(SimDisk(self.platter), "raft", AesGcmEncryptor(key), node)

    @property
    def path(self) -> str:
        (name,) = SimDisk(self.platter).list("raft/journal")
        return f"raft/journal/{name}"

    @property
    def data(self) -> bytes:
        return SimDisk(self.platter).read(self.path)

    def with_data(self, data: bytes) -> WrittenJournal:
        other = copy.copy(self)
        other.platter = copy.deepcopy(self.platter)
        SimDisk(other.platter).write(self.path, data)
        return other

    def flipped(self, offset: int, mask: int = 0x10) -> WrittenJournal:
        data = bytearray(self.data)
        data[offset] ^= mask
        return self.with_data(bytes(data))


def with_snapshot() -> tuple[WrittenJournal, str]:
    """Return a journal that starts at, and depends on, the snapshot at index 4 (the first three entries)."""
    written = WrittenJournal(4)
    store = written.store()
    image = store.open().image
    store.save_snapshot(4, Snapshot(4, 1, MEMBERSHIP, b"the machine" * 100).to_blob())
    journal = Journal(image)
    journal.compact(4, 0, 0)
    batch = journal.take_batch()
    assert batch is not None
    store.write(batch)
    return written, "raft/snapshot/0000000000000004.img"
