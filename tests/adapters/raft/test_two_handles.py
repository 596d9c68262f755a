"""The log's two disk handles: a slow snapshot neither delays commits nor touches the journal's handle."""

import asyncio
import dataclasses
import threading
from pathlib import Path

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.log import RaftLog
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, ENTRY, LogImage, WriteBatch
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import LogStore, RecoveredLog
from swarmpy.daemon import SystemDependencies
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import RaftRole
from tests.adapters.raft.fakes import FakeTransport, ListStateMachine, Network


class SlowSnapshots:
    """Blocks snapshot writes until `go` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.begun = threading.Event()
        self.go = threading.Event()
        replace = FileDisk.replace

        def slowly(disk: FileDisk, path: str, data: bytes) -> None:
            if path.endswith(".img"):
                self.begun.set()
                self.go.wait(30)
            replace(disk, path, data)

        monkeypatch.setattr(FileDisk, "replace", slowly)


def no_threads(machine: pytest.MonkeyPatch) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    machine.setattr(threading.Thread, "start", start)


def make_log(tmp_path: Path) -> RaftLog:
    tools = SystemDependencies(tmp_path, "unix:///nowhere")
    transport = FakeTransport(Network(1), "a")
    log = tools.make_log(
        "a",
        "a:2377",
        transport,
        ListStateMachine(),
        PlaintextEncryptor(),
        bootstrap=True,
        on_empty_log=lambda: None,
    )
    assert isinstance(log, RaftLog)
    log._settings = dataclasses.replace(log._settings, snapshot_entries=5, keep_entries=0)
    return log


async def start_as_leader(log: RaftLog) -> RaftLog:
    await log.start()
    seen = log.status()
    while seen.role is not RaftRole.LEADER:
        seen = await log.wait_status(seen)
    return log


async def test_a_slow_snapshot_delays_no_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    slow = SlowSnapshots(monkeypatch)
    log = await start_as_leader(make_log(tmp_path))
    try:
        for number in range(10):
            await log.propose(b"%d" % number)
        assert await asyncio.to_thread(slow.begun.wait, 10)
        for number in range(10, 30):
            await log.propose(b"%d" % number, timeout=10)
        assert not slow.go.is_set()
    finally:
        slow.go.set()
        await log.stop()


async def test_stop_waits_for_snapshot_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    slow = SlowSnapshots(monkeypatch)
    log = await start_as_leader(make_log(tmp_path))
    for number in range(10):
        await log.propose(b"%d" % number)
    assert await asyncio.to_thread(slow.begun.wait, 10)
    stopping = asyncio.create_task(log.stop())
    done, _ = await asyncio.wait({stopping}, timeout=0.2)
    assert not done
    slow.go.set()
    await stopping
    assert not list(tmp_path.rglob("*.tmp"))
    assert list(tmp_path.rglob("*.img"))


async def test_deleting_journal_after_stop_frees_its_space(tmp_path: Path) -> None:
    """An open descriptor would hold a demoted manager's disk space until the daemon restarts."""
    log = await start_as_leader(make_log(tmp_path))
    await log.propose(b"x")
    held = {entry.resolve() for entry in Path("/proc/self/fd").iterdir()}
    assert any(tmp_path in path.parents for path in held)
    await log.stop()
    held = {entry.resolve() for entry in Path("/proc/self/fd").iterdir()}
    assert not any(tmp_path in path.parents for path in held)


async def test_stop_waits_for_cancelled_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The start's thread keeps running, and must not rewrite the journal after the node has discarded it."""
    begun, go, written = threading.Event(), threading.Event(), threading.Event()
    read = LogStore.open

    def slowly(store: LogStore) -> RecoveredLog:
        begun.set()
        go.wait(30)
        found = read(store)
        written.set()
        return found

    monkeypatch.setattr(LogStore, "open", slowly)
    log = make_log(tmp_path)
    starting = asyncio.create_task(log.start())
    assert await asyncio.to_thread(begun.wait, 10)
    starting.cancel()
    await asyncio.gather(starting, return_exceptions=True)
    asyncio.get_running_loop().call_later(0.05, go.set)
    await log.stop()
    assert written.is_set()


async def test_running_log_starts_no_new_threads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the snapshot thread started lazily, a host at its thread limit would stop the log."""
    log = await start_as_leader(make_log(tmp_path))
    with monkeypatch.context() as machine:
        no_threads(machine)
        for number in range(10):
            await log.propose(b"%d" % number)
        await log.stop()
    assert list(tmp_path.rglob("*.img"))


async def test_job_without_thread_fails_and_never_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, done = FileDisk(tmp_path), list[str]()
    with monkeypatch.context() as machine:
        no_threads(machine)
        with pytest.raises(OSError, match="cannot start a thread"):
            await disk.run_blocking(lambda: done.append("refused"))
    await disk.run_blocking(lambda: done.append("taken"))
    disk.close()
    assert done == ["taken"]


def test_log_disk_handles_are_not_shared(tmp_path: Path) -> None:
    """A `FileDisk` closes its append file when it writes another file.

    If threads shared one, the journal's descriptor could be closed and reused in the middle of an append.
    """
    tools = SystemDependencies(tmp_path, "unix:///nowhere")
    log = tools.make_log(
        "a",
        "a:2377",
        FakeTransport(Network(1), "a"),
        ListStateMachine(),
        PlaintextEncryptor(),
        bootstrap=True,
        on_empty_log=lambda: None,
    )
    assert isinstance(log, RaftLog)
    journal, bulk = log._disks
    assert len({id(tools.disk), id(journal), id(bulk)}) == 3


def test_saving_a_snapshot_leaves_the_journals_file_open(tmp_path: Path) -> None:
    journal, bulk = FileDisk(tmp_path), FileDisk(tmp_path)
    store = LogStore(journal, "raft", PlaintextEncryptor(), "a", bulk)
    store.open()
    store.create(LogImage(1, None, (BASE_ENTRY,)))
    store.write(WriteBatch(records=[[ENTRY, 2, 1, b"\x00x"]]))
    appending = journal._append_file
    assert appending is not None
    store.save_snapshot(2, Snapshot(2, 1, Membership(), b"image").to_blob())
    assert journal._append_file == appending
    assert store.read_blob() is not None
    assert journal._append_file == appending
    journal.close()
    bulk.close()


def test_snapshot_replaced_during_read_is_reread(tmp_path: Path) -> None:
    journal = FileDisk(tmp_path)

    class Slow(FileDisk):
        def read(self, path: str) -> bytes:
            if path.endswith(f"{2:016x}.img"):
                entries = (BASE_ENTRY, (b"\x00x", 2, 1), (b"\x00y", 3, 1))
                blob = Snapshot(3, 1, Membership(), b"newer").to_blob()
                store.save_snapshot(3, blob)
                store.write(WriteBatch(image=LogImage(1, None, entries, 3)))
            return super().read(path)

    store = LogStore(journal, "raft", PlaintextEncryptor(), "a", Slow(tmp_path))
    store.open()
    store.create(LogImage(1, None, (BASE_ENTRY,)))
    store.save_snapshot(2, Snapshot(2, 1, Membership(), b"older").to_blob())
    found = store.read_blob()
    assert found is not None
    assert found[0] == 3
    journal.close()
