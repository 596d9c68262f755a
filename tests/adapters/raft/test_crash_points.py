"""A member that crashes at any disk operation recovers everything it may have acknowledged.

The script appends, votes, truncates, takes and installs snapshots, compacts and restarts. The process crashes
before and after each disk operation, by kill -9 or by power loss (every subset of unsynced names, and several
torn contents), and is then reopened.
"""

from __future__ import annotations

from functools import cache

import pytest

from swarmpy.sim.fakes.disk import SimStorage
from tests.adapters.raft.crashing import SCRIPT, Died, DyingDisk, Scribe, View, killed, power_cuts


def play(disk: DyingDisk) -> Scribe:
    """Run the script until it ends or the disk crashes."""
    scribe = Scribe(disk)
    try:
        for step in SCRIPT:
            step(scribe)
    except Died:
        pass
    return scribe


@cache
def sides() -> int:
    """Return the number of crash points."""
    disk = DyingDisk(SimStorage("count"))
    play(disk)
    return disk.sides


def check(before: Scribe, after: View, *, where: str) -> None:
    """Check that acknowledged state survived, the pending write is atomic, and nothing else appeared."""
    acked, trying = before.acked, before.trying
    assert after.log in (acked.log, trying.log), where
    assert (after.term, after.vote) in {
        (acked.term, acked.vote),
        (trying.term, trying.vote),
    }, where
    assert after.term >= acked.term, where


def reopen(platter: SimStorage, before: Scribe, *, where: str) -> None:
    """Recover and check the log, then check that it survives a write, a vote and a worst-case power loss."""
    scribe = Scribe(DyingDisk(platter))
    found = scribe.open()
    if not found.fresh:
        check(before, scribe.view(), where=where)
    else:
        assert before.acked.log == (), f"{where}: all is gone"
    scribe.elect(scribe.view().term + 1, "m1")
    scribe.append(b"goes on")
    again = Scribe(DyingDisk(platter.worst_case_copy()))
    again.open()
    assert again.view() == scribe.acked, f"{where}: and then lost after a second power cut"


@pytest.mark.parametrize("part", range(4))
def test_crash_at_any_disk_operation_loses_nothing(part: int) -> None:
    seen: set[str] = set()
    for at in range(1 + part, sides() + 1, 4):
        disk = DyingDisk(platter := SimStorage("crash"), at)
        before = play(disk)
        assert disk.sides == at
        seen.add(disk.last.split()[1])
        for number, cut in enumerate([killed(platter), *power_cuts(platter)]):
            reopen(cut, before, where=f"died {disk.last!r} (side {at}), fate {number}")
    assert {"append", "sync", "rename", "sync_dir", "unlink"} <= seen


def test_snapshot_rename_is_synced_before_log_depends_on_it() -> None:
    """The process crashes between a snapshot's rename and the directory sync, restarts, then loses power."""
    for at in range(1, sides() + 1):
        disk = DyingDisk(platter := SimStorage("crash"), at)
        before = play(disk)
        if not disk.last.startswith("before sync_dir raft/snapshot"):
            continue
        second = Scribe(DyingDisk(again := killed(platter)))
        second.open()
        third = Scribe(DyingDisk(again.worst_case_copy()))
        third.open()
        check(before, third.view(), where=f"died {disk.last!r}")


def test_crash_during_recovery_loses_nothing() -> None:
    """For a sample of first crashes, crash again at every operation of the recovery."""
    for at in range(1, sides() + 1, 13):
        first = DyingDisk(platter := SimStorage("crash"), at)
        before = play(first)
        for second_at in range(1, 40):
            second = DyingDisk(again := killed(platter), second_at)
            try:
                Scribe(second).open()
                break
            except Died:
                where = f"died {first.last!r}, then {second.last!r}"
                for cut in (killed(again), *power_cuts(again, seeds=1)):
                    reopen(cut, before, where=where)
        else:
            raise AssertionError("the recovery never came to its end")
