"""Durability of entries and votes across crashes, power loss and file corruption."""

import mmap
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pysyncobj.journal
import pytest
from pysyncobj.config import SERIALIZER_STATE
from pysyncobj.journal import FileJournal

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft.storage.frames import CorruptError
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, ENTRY, LogImage, WriteBatch
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.pki.encryption import PlaintextEncryptor
from tests.adapters.raft.fakes import CrashError, MemDisk
from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster, numbered

# ---------------------------------------------------------------- nothing is synced


class InlineFiles(FileDisk):
    """Real files and syncs, run in the test's thread."""

    async def run_blocking(self, job: Callable[[], Any]) -> Any:
        return job()

    def crash(self) -> None:
        self.close()


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record disk operations in order, as "write" and "sync"."""
    seen: list[str] = []

    class Map(mmap.mmap):
        def flush(self, *args: Any) -> None:
            seen.append("sync")
            super().flush(*args)

    def spied(word: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **more: Any) -> Any:
            result = real(*args, **more)
            seen.append(word)
            return result

        return call

    for name in ("fsync", "fdatasync", "sync"):
        monkeypatch.setattr(os, name, spied("sync", getattr(os, name)))
    monkeypatch.setattr(os, "write", spied("write", os.write))
    monkeypatch.setattr(pysyncobj.journal, "mmap", SimpleNamespace(mmap=Map))
    return seen


def sixty_writes_and_an_election(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    for value in numbered("v", 60):
        state.commit("a", value)
    state.crash("a")
    state.commit(state.leader("bc"), b"after")
    return state


def test_stock_never_syncs(stock: ClusterFactory, steps: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    real = FileJournal._destroy

    def close(self: FileJournal) -> None:
        # This is the only flush, and a killed process never reaches it.
        before = len(steps)
        real(self)
        assert steps[before:] == ["sync"]
        del steps[before:]

    monkeypatch.setattr(FileJournal, "_destroy", close)
    state = sixty_writes_and_an_election(stock("abc", files=True))
    assert len(state.acked) == 61
    assert steps.count("sync") == 0


def on_disk(root: Path, name: str) -> LogImage:
    """Return the log that a member would recover if it started now."""
    store = LogStore(FileDisk(root / name), "raft", PlaintextEncryptor(), name)
    newest = max((root / name / "raft" / "journal").glob("*.log"))
    return store._replay(int(newest.stem, 16))


def test_ours_syncs_before_sending(ours: ClusterFactory, steps: list[str], tmp_path: Path) -> None:
    state = ours("abc", disks={name: InlineFiles(tmp_path / name) for name in "abc"})
    promises: list[str] = []
    broken: list[str] = []

    def watch(source: str, target: str, message: dict[str, Any]) -> dict[str, Any]:
        """Check that everything a message promises is synced in the sender's journal.

        A leader's AppendEntries promises only its term and the entries up to its commit index.
        """
        kept, ahead = True, message["type"] == "append_entries"
        found = on_disk(tmp_path, source)
        if message["type"] == "next_node_idx" and message["success"]:
            kept = found.entries[-1][1] >= message["next_node_idx"] - 1
        elif message["type"] == "append_entries":
            kept = found.term == message["term"] and found.entries[-1][1] >= message["commit_index"]
        elif message["type"] == "response_vote" and message["granted"] and not message["pre"]:
            kept = (found.term, found.vote) == (message["term"], target)
        elif message["type"] == "request_vote" and not message["pre"]:
            kept = (found.term, found.vote) == (message["term"], source)
        else:
            return message
        promises.append(message["type"])
        if not kept or (steps[-1] != "sync" and not ahead):
            broken.append(f"{source}: {message['type']}")
        return message

    state.tap = watch
    sixty_writes_and_an_election(state)
    assert len(state.acked) == 61
    assert broken == []
    assert set(promises) == {"next_node_idx", "append_entries", "response_vote", "request_vote"}
    assert steps.count("sync") > 120
    state.close()


# ---------------------------------------------------------------- a corrupt term and vote file


def voting_twice(state: ScriptedCluster, damage: Callable[[], None]) -> list[str]:
    """Return the candidates that c votes for in term 5: b requests, c's file is damaged offline, a
    requests.
    """
    state.boot()
    state["c"].receive("b", state.cast.vote_request(5, 100, 4))
    state.crash("c")
    damage()
    state.start("c")
    state.connect_to("c", "ab")
    state["c"].receive("a", state.cast.vote_request(5, 100, 4))
    return [target for source, target, message in state.log if source == "c" and state.cast.grants(message)]


def test_stock_votes_twice_in_a_term(stock: ClusterFactory, tmp_path: Path) -> None:
    def damage() -> None:
        (tmp_path / "c" / "journal.meta").write_bytes(b"\x00" * 40)

    assert voting_twice(stock("abc", files=True), damage) == ["b", "a"]


def test_stock_votes_once_with_intact_file(stock: ClusterFactory) -> None:
    assert voting_twice(stock("abc", files=True), lambda: None) == ["b"]


def test_ours_votes_once(ours: ClusterFactory) -> None:
    assert voting_twice(ours("abc"), lambda: None) == ["b"]


@pytest.mark.parametrize("place", [0.001, 0.5, 0.999])
def test_ours_does_not_start_with_corrupt_journal(ours: ClusterFactory, place: float) -> None:
    state = ours("abc")
    with pytest.raises(CorruptError, match="remove"):
        voting_twice(state, lambda: flip(state.knobs["disks"]["c"], ".log", place))


def flip(disk: MemDisk, suffix: str, place: float) -> None:
    """Flip one bit in the newest file with this suffix."""
    name = max(name for name in disk.names if name.endswith(suffix))
    data = bytearray(disk.read(name))
    data[int(len(data) * place)] ^= 1
    disk.replace(name, bytes(data))


# ---------------------------------------------------------------- a stale commit index after power loss


def all_members_lose_tail(
    state: ScriptedCluster, save: Callable[[], None], restore: Callable[[], None]
) -> ScriptedCluster:
    """Every journal loses its newest pages in a power loss, but its metadata file does not.

    Then a becomes the leader again, is isolated, and receives writes.
    """
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"first")
    state.run(1.5)
    save()
    state.commit("a", *numbered("v", 20))
    state.run(1.5)
    state.close()
    restore()
    for name in "ab":
        state.start(name)
    state.connect("a", "b")
    state.until(lambda: state["a"].leads)
    state.disconnect("a", "b")
    state.outcomes.clear()
    state.propose("a", *numbered("alone", 3))
    state.run(1)
    return state


def test_stock_commits_unreplicated_entries(stock: ClusterFactory, tmp_path: Path) -> None:
    def each(source: str, target: str) -> None:
        for name in "abc":
            shutil.copy(tmp_path / name / source, tmp_path / name / target)

    state = all_members_lose_tail(
        stock("abc", files=True), lambda: each("journal", "early"), lambda: each("early", "journal")
    )
    assert state.acked == numbered("alone", 3)


def test_ours_ignores_commit_index_from_before_restart(ours: ClusterFactory) -> None:
    state = ours("abc")
    kept: dict[str, bytes] = {}

    def save() -> None:
        for name, disk in state.knobs["disks"].items():
            kept[name] = disk.read(journal_of(disk))

    def restore() -> None:
        for name, disk in state.knobs["disks"].items():
            disk.replace(journal_of(disk), kept[name])

    all_members_lose_tail(state, save, restore)
    assert state.acked == []
    assert state["a"].applied_index < state["a"].last_index


def journal_of(disk: MemDisk) -> str:
    return max(name for name in disk.names if name.endswith(".log"))


# ---------------------------------------------------------------- a crash during compaction


def test_stock_loses_tail_on_crash_during_compaction(
    stock: ClusterFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal = FileJournal(str(tmp_path / "journal"))
    for index in range(1, 101):
        journal.add(b"x", index, 1)
    real, left = FileJournal.add, iter(range(5))

    def dies(self: FileJournal, *entry: Any) -> None:
        if next(left, None) is None:
            raise CrashError
        real(self, *entry)

    monkeypatch.setattr(FileJournal, "add", dies)
    with pytest.raises(CrashError):
        journal.deleteEntriesTo(10)
    journal._destroy()
    again = FileJournal(str(tmp_path / "journal"))
    assert len(again) == 5
    again._destroy()


def test_ours_keeps_tail_at_every_crash_point() -> None:
    entries = tuple((b"\x00%d" % index, index, 1) for index in range(2, 101))
    operations = 0
    while True:
        disk = MemDisk()
        store = LogStore(disk, "raft", PlaintextEncryptor(), "a")
        store.open()
        store.create(LogImage(1, None, (BASE_ENTRY,)))
        store.write(WriteBatch(records=[[ENTRY, index, term, command] for command, index, term in entries]))
        disk.fail_at = disk.operations + operations + 1
        try:
            store.write(WriteBatch(image=LogImage(1, None, entries[9:])))
        except CrashError:
            disk.crash()
        else:
            break
        found = LogStore(disk, "raft", PlaintextEncryptor(), "a").open().image.entries
        assert found[-90:] == entries[9:]
        operations += 1
    assert operations >= 4


# ---------------------------------------------------------------- a crash between snapshot and compaction


def crash_before_compaction(state: ScriptedCluster, snapshot: Callable[[], None]) -> ScriptedCluster:
    """Kill the process after a snapshot and further writes, but before the journal is compacted."""
    state.boot()
    assert state.leader() == "a"
    state.commit("a", *numbered("before", 10))
    snapshot()
    state.commit("a", *numbered("after", 20))
    state.crash("a")
    state.start("a")
    state.until(lambda: state["a"].leads)
    state.run(2)
    return state


def test_stock_discards_journal(stock: ClusterFactory, tmp_path: Path) -> None:
    state = SERIALIZER_STATE.NOT_SERIALIZING
    cluster_state = stock("a", files=True, serialize_checker=lambda: state)

    def snapshot() -> None:
        nonlocal state
        cluster_state["a"].compact()
        # Simulate a forked child that has renamed its file but has not been reaped.
        state = SERIALIZER_STATE.SERIALIZING

    crash_before_compaction(cluster_state, snapshot)
    assert (tmp_path / "a" / "dump").exists()
    assert cluster_state.lost("a") == numbered("after", 20)


def test_ours_merges_snapshot_and_journal(ours: ClusterFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    state = ours("a")

    def snapshot() -> None:
        driver = state["a"].driver  # type: ignore[attr-defined]
        monkeypatch.setattr(driver, "_on_snapshot_stored", lambda _: None)
        state["a"].compact()

    crash_before_compaction(state, snapshot)
    assert [name for name in state.knobs["disks"]["a"].names if name.endswith(".img")]
    assert state["a"].values == numbered("before", 10) + numbered("after", 20)


# ---------------------------------------------------------------- corrupt records and snapshots


def restarted(state: ScriptedCluster, damage: Callable[[], None]) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.commit("a", *numbered("v", 10))
    if state.knobs.get("compacted"):
        state["a"].compact()
    state.crash("a")
    damage()
    state.start("a")
    state.until(lambda: state["a"].leads)
    state.run(2)
    return state


def test_stock_applies_a_record_with_a_flipped_bit(stock: ClusterFactory, tmp_path: Path) -> None:
    def damage() -> None:
        path = tmp_path / "a" / "journal"
        data = path.read_bytes()
        assert data.count(b"v7") == 1
        path.write_bytes(data.replace(b"v7", b"v6"))

    state = restarted(stock("a", files=True), damage)
    assert state["a"].values.count(b"v6") == 2


def test_ours_rejects_record_with_flipped_bit(ours: ClusterFactory) -> None:
    state = ours("a")

    def damage() -> None:
        disk = state.knobs["disks"]["a"]
        data = disk.read(journal_of(disk))
        assert data.count(b"v7") == 1
        disk.replace(journal_of(disk), data.replace(b"v7", b"v6"))

    with pytest.raises(CorruptError, match="remove"):
        restarted(state, damage)


def test_ours_rejects_flipped_bit_anywhere(ours: ClusterFactory) -> None:
    """Synced data (term, vote, entries, frames, padding) is either recovered intact or rejected."""
    state = ours("abc").boot()
    state.leader()
    for value in numbered("v", 5):
        state.commit("a", value)
    state["c"].receive("b", state.cast.vote_request(9, 100, 8))
    state.crash("c")
    disk: MemDisk = state.knobs["disks"]["c"]
    name = journal_of(disk)
    data = disk.read(name)
    refused = 0
    for position in range(0, len(data), 11):
        damaged = bytearray(data)
        damaged[position] ^= 1 << position % 8
        other = MemDisk()
        other.replace(name, bytes(damaged))
        try:
            LogStore(other, "raft", PlaintextEncryptor(), "c").open()
        except CorruptError:
            refused += 1
    assert refused == len(range(0, len(data), 11)) > 200


def test_stock_leads_with_empty_state_after_corrupt_snapshot(stock: ClusterFactory, tmp_path: Path) -> None:
    state = restarted(
        stock("a", files=True, compacted=True),
        lambda: (tmp_path / "a" / "dump").write_bytes(b"\x00" * 100) and None,
    )
    assert state["a"].leads
    assert len(state.lost("a")) >= 8


@pytest.mark.parametrize("place", [0.01, 0.3, 0.5, 0.7, 0.99])
def test_ours_rejects_corrupt_snapshot(ours: ClusterFactory, place: float) -> None:
    state = ours("a", compacted=True)
    with pytest.raises(CorruptError, match="remove"):
        restarted(state, lambda: flip(state.knobs["disks"]["a"], ".img", place))
