"""Concurrent updates of the membership record."""

import asyncio
from pathlib import Path

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.node import record
from swarmpy.node.raft_member import LocalRaftMember
from swarmpy.node.record import RAFT_DIRS, MembershipRecord, RecordStore
from swarmpy.ports import Body, TransportError

MANAGERS = (("n2", "10.0.0.2:2377"),)


@pytest.fixture
def kept(tmp_path: Path) -> RecordStore:
    first = MembershipRecord(node_id="n1", cluster_id="c", listen="10.0.0.1:2377", advertise="10.0.0.1:2377")
    return RecordStore(FileDisk(tmp_path), first)


async def test_concurrent_updates_are_all_kept(kept: RecordStore) -> None:
    """A lost generation update would reuse a member ID whose votes are gone."""
    given_up = asyncio.create_task(kept.update(generation=1, has_log=False))
    await asyncio.sleep(0)
    kept.update_in_memory(managers=MANAGERS)
    await asyncio.gather(given_up, kept.update(), kept.update(listen="10.0.0.9:2377"))
    assert (kept.current.generation, kept.current.managers, kept.current.listen) == (
        1,
        MANAGERS,
        "10.0.0.9:2377",
    )
    assert record.load(kept.disk) == kept.current


async def test_failed_write_changes_nothing(kept: RecordStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError("no room")

    monkeypatch.setattr(FileDisk, "replace", fail)
    with pytest.raises(OSError, match="no room"):
        await kept.update(generation=1)
    assert kept.current.generation == 0


@pytest.mark.parametrize("fails", ["unlink", "replace"])
async def test_interrupted_discard_is_repeated(
    kept: RecordStore, monkeypatch: pytest.MonkeyPatch, fails: str
) -> None:
    """A leftover file of the old member would make every later promotion fail."""
    for directory in RAFT_DIRS:
        kept.disk.mkdir(directory)
        kept.disk.replace(f"{directory}/1.log", b"promises")
    await kept.update(has_log=True)
    member_id = LocalRaftMember(kept, lambda: "10.0.0.1:2377", _no_leader)

    def fail(*_: object) -> None:
        raise OSError("the disk does not answer")

    with monkeypatch.context() as patched:
        patched.setattr(FileDisk, fails, fail)
        with pytest.raises(OSError, match="does not answer"):
            await member_id.discard()
    assert kept.current.has_log, "a restart would not repeat the discard"
    await member_id.discard()
    assert not kept.disk.list(RAFT_DIRS[0])
    assert record.load(kept.disk) == kept.current
    assert (kept.current.generation, kept.current.has_log) == (1, False)


async def _no_leader(_: Body) -> Body:
    raise TransportError("there is no leader")
