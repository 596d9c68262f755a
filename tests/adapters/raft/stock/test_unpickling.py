"""Pickles that run code, fed to every input of stock pysyncobj and of swarmpy's core."""

import gzip
import pickle
import struct
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pysyncobj.tcp_connection import TcpConnection

from swarmpy.adapters.raft.consensus.messages import validate
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.storage.frames import CorruptError, crc32c
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.wire.codec import FrameError, unpack, unpack_body, unpack_frame
from tests.adapters.raft.fakes import MemDisk
from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster
from tests.plugins.pickle_guard import PickleGuard

EXPLODED: list[str] = []


def explode(where: str) -> None:
    EXPLODED.append(where)


class Bomb:
    def __reduce__(self) -> tuple[Any, ...]:
        return explode, ("here",)


BOMB = pickle.dumps(Bomb(), 2)


@pytest.fixture(autouse=True)
def defused() -> None:
    EXPLODED.clear()


def entry(state: ScriptedCluster, command: bytes) -> dict[str, Any]:
    """Return an AppendEntries from b, the leader of term 9, with one committed entry."""
    return {
        "type": "append_entries", "term": 9, "commit_index": 2, "prevLogIdx": 1, "prevLogTerm": 0,
        "entries": [(command, 2, 9)],
    }  # fmt: skip


# ---------------------------------------------------------------- stock


def test_stock_unpickles_frames_from_any_client(stock: ClusterFactory) -> None:
    connection = TcpConnection(poller=None)
    data = zlib.compress(BOMB)
    connection._TcpConnection__readBuffer = struct.pack("i", len(data)) + data
    connection._TcpConnection__processParseMessage()
    assert EXPLODED


def test_stock_unpickles_term_and_vote_file(stock: ClusterFactory, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "journal.meta").write_bytes(BOMB)
    state = stock("abc", files=True)
    with pytest.raises(AttributeError):
        state.start("a")
    assert EXPLODED


def test_stock_unpickles_snapshot_file(stock: ClusterFactory, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "dump").write_bytes(gzip.compress(BOMB, mtime=0))
    state = stock("abc", files=True)
    state.start("a").tick()
    assert EXPLODED


def test_stock_unpickles_received_snapshot(stock: ClusterFactory) -> None:
    state = stock("abc").boot()
    data = gzip.compress(BOMB, mtime=0)
    for piece in ((data, True, False), (b"", False, True)):
        state["a"].receive("b", {"type": "append_entries", "term": 9, "commit_index": 1, "serialized": piece})
    assert EXPLODED


@pytest.mark.parametrize("kind", [b"\x00", b"\x02", b"\x03"], ids=["regular", "membership", "version"])
def test_stock_unpickles_commands(stock: ClusterFactory, kind: bytes) -> None:
    state = stock("abc").boot()
    state["a"].receive("b", entry(state, kind + BOMB))
    state["a"].tick()
    assert EXPLODED


def test_stock_unpickles_a_large_entry(stock: ClusterFactory) -> None:
    state = stock("abc").boot()
    message = entry(state, b"")
    del message["entries"]
    for transmission, data in (("start", b""), ("finish", BOMB)):
        state["a"].receive("b", {**message, "transmission": transmission, "data": data})
    assert EXPLODED


# ---------------------------------------------------------------- ours; the suite's guard makes unpickling raise


@pytest.fixture
def unexploded(pickle_guard: PickleGuard) -> Callable[[], bool]:
    return lambda: not EXPLODED and not pickle_guard.seen


@pytest.mark.parametrize("decode", [unpack, unpack_body, unpack_frame])
@pytest.mark.parametrize(
    "data", [BOMB, zlib.compress(BOMB), gzip.compress(BOMB, mtime=0)], ids=["plain", "zlib", "gzip"]
)
def test_ours_rejects_pickled_frames(
    decode: Callable[[bytes], Any], data: bytes, unexploded: Callable[[], bool]
) -> None:
    with pytest.raises(FrameError):
        decode(data)
    assert unexploded()


def test_ours_rejects_fields_that_carried_pickles() -> None:
    base = {"type": "append_entries", "term": 9, "commit_index": 1}
    assert validate({**base, "serialized": [BOMB, True, True]}) is None
    assert (
        validate({**base, "prevLogIdx": 1, "prevLogTerm": 0, "transmission": "finish", "data": BOMB}) is None
    )
    assert validate({"type": "apply_command", "command": BOMB}) is None


@pytest.mark.parametrize("suffix", [".log", ".img"])
def test_ours_rejects_pickled_files(
    ours: ClusterFactory, suffix: str, unexploded: Callable[[], bool]
) -> None:
    state = ours("a").boot()
    state.leader()
    state.commit("a", b"x")
    state["a"].compact()
    state.crash("a")
    disk: MemDisk = state.knobs["disks"]["a"]
    disk.replace(max(name for name in disk.names if name.endswith(suffix)), BOMB.ljust(1024, b"."))
    with pytest.raises(CorruptError):
        state.start("a")
    assert unexploded()


def test_ours_rejects_pickled_snapshot(ours: ClusterFactory, unexploded: Callable[[], bool]) -> None:
    state = ours("abc").boot()
    for blob in (BOMB, gzip.compress(BOMB, mtime=0), bytes(Snapshot(7, 3, Membership(), BOMB).to_blob())):
        state.connect("a", "b")
        state["a"].receive("b", {
            "type": "install", "term": 9, "index": 7, "total": len(blob), "crc": crc32c(blob), "offset": 0,
            "data": blob, "seq": 1,
        })  # fmt: skip
        state["a"].tick()  # process the background task's result
        assert state["a"].applied_index == 1
        assert frozenset("ab") not in state.connected
    assert unexploded()


@pytest.mark.parametrize("kind", [b"\x00", b"\x01", b"\x02"], ids=["regular", "no-op", "membership"])
def test_ours_never_unpickles_commands(
    ours: ClusterFactory, kind: bytes, unexploded: Callable[[], bool]
) -> None:
    state = ours("abc").boot()
    state["a"].receive("b", {
        "type": "append_entries", "term": 9, "commit_index": 3, "prevLogIdx": 2, "prevLogTerm": 1,
        "entries": [[kind + BOMB, 9]], "seq": 1,
    })  # fmt: skip
    state["a"].tick()
    if kind == b"\x02":
        # Not a valid membership: the member stops before it stores or acknowledges anything.
        assert isinstance(state["a"].failure, ValueError)
    else:
        assert state["a"].applied_index == 3
    assert validate({"type": "append_entries", "term": 9, "commit_index": 3, "prevLogIdx": 2, "prevLogTerm": 1,
                  "entries": [[b"\x03" + BOMB, 9]], "seq": 1}) is None  # fmt: skip
    assert unexploded()
