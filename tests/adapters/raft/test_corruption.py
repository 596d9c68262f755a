"""Corrupt log files: a torn tail is dropped and logged, and anything else is rejected with a one-line error.

The journals are written by the real store with real encryption, then damaged byte by byte.
"""

import copy
import logging
import re
import struct

import pytest

from swarmpy.adapters.raft.entries import REGULAR
from swarmpy.adapters.raft.storage.frames import HEADER_SIZE, CorruptError
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, Journal, LogImage
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import LogStore, RecoveredLog
from swarmpy.pki.encryption import AesGcmEncryptor
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from tests.adapters.raft.crashing import MEMBERSHIP
from tests.adapters.raft.journals import KEY, WrittenJournal, with_snapshot

ONE_LINE_ERROR = re.compile(r"[^\n]{40,400}")
"""One line, neither too terse nor a dump."""


def entry_values(found: RecoveredLog) -> list[bytes]:
    return [command[1:] for command, index, _ in found.image.entries if index > 1]


def open_error(store: LogStore) -> str:
    """Check that opening fails twice with the same one-line error, and return it."""
    with pytest.raises(CorruptError) as first:
        store.open()
    with pytest.raises(CorruptError) as second:
        store.open()
    assert str(first.value) == str(second.value)
    assert ONE_LINE_ERROR.fullmatch(str(first.value))
    return str(first.value)


# ---------------------------------------------------------------- torn tails


def test_truncation_at_every_byte_of_last_two_writes(caplog: pytest.LogCaptureFixture) -> None:
    written = WrittenJournal(4, size=200)
    data = written.data
    for cut in range(written.starts[2], len(data)):
        caplog.clear()
        torn = written.with_data(data[:cut])
        whole = sum(1 for start in (*written.starts[1:], len(data)) if start <= cut)
        assert entry_values(torn.store().open()) == written.entry_values[:whole]
        left_over = cut - [*written.starts, len(data)][whole]
        told = [record for record in caplog.records if "discarding torn" in record.getMessage()]
        assert len(told) == (1 if left_over else 0)
        if told:
            assert told[0].levelno == logging.WARNING
            assert told[0].getMessage().endswith(f"bytes={left_over}")


def test_tail_with_unwritten_sectors_is_torn(caplog: pytest.LogCaptureFixture) -> None:
    """The file has its new size, but some of the last write's sectors read as zeros: every combination."""
    written = WrittenJournal(3, size=900)
    data, start = written.data, written.starts[-1]
    sectors = (len(data) - start) // 512
    assert sectors >= 4
    for mask in range(1, 1 << sectors):
        torn = bytearray(data)
        for sector in range(sectors):
            if mask >> sector & 1:
                torn[start + 512 * sector : start + 512 * (sector + 1)] = bytes(512)
        caplog.clear()
        assert entry_values(written.with_data(bytes(torn)).store().open()) == written.entry_values[:2]
        assert "discarding torn" in caplog.text


def test_log_continues_in_new_file_after_torn_tail() -> None:
    written = WrittenJournal(3)
    torn = written.with_data(written.data[:-100])
    store = torn.store()
    journal = Journal(store.open().image)
    journal.add(REGULAR + b"new", journal[-1][1] + 1, 1)
    batch = journal.take_batch()
    assert batch is not None
    store.write(batch)
    assert entry_values(torn.store().open()) == [*written.entry_values[:2], b"new"]


# ---------------------------------------------------------------- corruption


def test_any_flipped_journal_byte_is_rejected() -> None:
    """Covers the header (magic, length, number, checksums), body and padding of the base, middle and last
    writes.
    """
    written = WrittenJournal(4)
    ends = [*written.starts[1:], len(written.data)]
    begin = {"base": (0, written.starts[0])} | {
        f"write {number}": span for number, span in enumerate(zip(written.starts, ends, strict=True))
    }
    for what, (start, end) in begin.items():
        header = range(start, start + HEADER_SIZE)
        for offset in (*header, *range(start + HEADER_SIZE, end, 5), end - 1):
            for mask in (0x01, 0x80):
                message = open_error(written.flipped(offset, mask).store())
                assert written.path in message, what
                assert "rejoin it" in message


def test_corrupt_length_is_not_mistaken_for_torn_tail() -> None:
    """A length beyond the end of the file must not discard acknowledged writes."""
    written = WrittenJournal(4)
    data = bytearray(written.data)
    struct.pack_into("<I", data, written.starts[1] + 4, 1 << 20)
    assert "invalid header" in open_error(written.with_data(bytes(data)).store())


@pytest.mark.parametrize("size", [512, 4096])
def test_zeroed_pages_before_complete_write_are_rejected(size: int) -> None:
    written = WrittenJournal(6, size=1000)
    data = written.data
    for start in range(0, written.starts[-1] - size + 1, size):
        zeroed = data[:start] + bytes(size) + data[start + size :]
        open_error(written.with_data(zeroed).store())


def test_lost_repeated_or_swapped_write_is_rejected() -> None:
    written = WrittenJournal(4)
    data, (a, b, c, d) = written.data, written.starts
    for made in (
        data[:b] + data[c:],
        data[:c] + data[b:c] + data[c:],
        data[:b] + data[c:d] + data[b:c] + data[d:],
        data[a:],
    ):
        open_error(written.with_data(made).store())


def test_empty_journal_or_truncated_base_is_rejected() -> None:
    written = WrittenJournal(1)
    for size in (0, 1, 23, 24, 100, written.starts[0] - 1):
        assert "truncated inside its base" in open_error(written.with_data(written.data[:size]).store())
    open_error(written.with_data(bytes(len(written.data))).store())


def test_base_missing_its_last_frames_is_rejected() -> None:
    """Truncation between frames leaves every frame intact, so the base records its frame count."""
    platter = SimStorage("long")
    store = LogStore(SimDisk(platter), "raft", AesGcmEncryptor(KEY), "m1")
    store.open()
    big = tuple((REGULAR + bytes([number]) * (3 << 20), number + 2, 1) for number in range(5))
    store.create(LogImage(1, None, (BASE_ENTRY, *big)))
    disk = SimDisk(platter)
    (name,) = disk.list("raft/journal")
    data = disk.read(f"raft/journal/{name}")
    cuts = [at for at in range(512, len(data), 512) if data[at : at + 4] == b"SWF1"]
    assert len(cuts) >= 2
    for cut in cuts:
        disk.write(f"raft/journal/{name}", data[:cut])
        open_error(LogStore(SimDisk(platter), "raft", AesGcmEncryptor(KEY), "m1"))


# ---------------------------------------------------------------- foreign files


def test_wrong_key_is_reported_as_such() -> None:
    message = open_error(WrittenJournal(2).store(key=bytes(32)))
    assert "encrypted with a key that this node does not have" in message
    assert "corrupt" not in message
    assert "restore the data key file" in message


def test_journal_of_another_manager_is_rejected() -> None:
    assert "another manager" in open_error(WrittenJournal(2).store(node="m2"))


def test_renumbered_journal_is_rejected() -> None:
    written = WrittenJournal(2)
    SimDisk(written.platter).rename(written.path, "raft/journal/00000000000000ff.log")
    assert "was renamed" in open_error(written.store())


def test_unknown_files_are_kept_and_temp_files_removed() -> None:
    written = WrittenJournal(2)
    disk = SimDisk(written.platter)
    for name in ("notes", "zzzzzzzzzzzzzzzz.log", "00000000000000000009.log", "00000000000000ff.img"):
        disk.append(f"raft/journal/{name}", b"?")
    disk.append("raft/snapshot/0000000000000009.img.tmp", b"half a snapshot")
    disk.append("raft/journal/00000000000000ff.log.tmp", b"half a journal")
    assert entry_values(written.store().open()) == written.entry_values
    assert disk.list("raft/snapshot") == []
    assert {"notes", "zzzzzzzzzzzzzzzz.log"} <= set(disk.list("raft/journal"))
    assert not any(name.endswith(".tmp") for name in disk.list("raft/journal"))


# ---------------------------------------------------------------- snapshots


def test_any_flipped_snapshot_byte_is_rejected() -> None:
    written, path = with_snapshot()
    data = SimDisk(written.platter).read(path)
    for offset in (*range(HEADER_SIZE), *range(HEADER_SIZE, len(data), 11), len(data) - 1):
        platter = copy.deepcopy(written.platter)
        platter.flip_bits(path, offset)
        message = open_error(LogStore(SimDisk(platter), "raft", AesGcmEncryptor(KEY), "m1"))
        assert path in message


def test_truncated_empty_or_missing_snapshot_is_rejected() -> None:
    written, path = with_snapshot()
    data = SimDisk(written.platter).read(path)
    for size in (0, 1, 24, 512, len(data) // 2, len(data) - 1):
        platter = copy.deepcopy(written.platter)
        SimDisk(platter).write(path, data[:size])
        assert path in open_error(LogStore(SimDisk(platter), "raft", AesGcmEncryptor(KEY), "m1"))
    SimDisk(written.platter).unlink(path)
    assert "snapshot 4, which the journal depends on, is missing" in open_error(written.store())


def test_snapshot_of_another_index_or_manager_is_rejected() -> None:
    written, path = with_snapshot()
    other, _ = with_snapshot()
    unauthenticated = LogStore(SimDisk(other.platter), "raft", AesGcmEncryptor(KEY), "m2")
    unauthenticated.save_snapshot(4, Snapshot(4, 1, MEMBERSHIP, b"another machine").to_blob())
    foreign = copy.deepcopy(written.platter)
    SimDisk(foreign).write(path, SimDisk(other.platter).read(path))
    assert "another manager" in open_error(LogStore(SimDisk(foreign), "raft", AesGcmEncryptor(KEY), "m1"))
    SimDisk(written.platter).rename(path, "raft/snapshot/0000000000000005.img")
    assert "was renamed" in open_error(written.store())


def test_snapshot_replaced_during_lookup_is_not_corruption() -> None:
    """Another thread stores a newer snapshot and removes the old one between the listing and the read."""
    written, path = with_snapshot()
    newer = Snapshot(5, 1, MEMBERSHIP, b"newer")

    class Overtaken(SimDisk):
        def read(self, wanted: str) -> bytes:
            if wanted == path and self.exists(path):
                written.store().save_snapshot(5, newer.to_blob())
                self.unlink(path)
            return super().read(wanted)

    store = LogStore(Overtaken(written.platter), "raft", AesGcmEncryptor(KEY), "m1")
    assert store.read_blob() == (5, newer.to_blob())


def test_snapshot_without_journal_is_rejected() -> None:
    written, _ = with_snapshot()
    SimDisk(written.platter).unlink(written.path)
    assert "votes are lost" in open_error(written.store())
