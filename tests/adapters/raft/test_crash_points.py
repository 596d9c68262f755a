"""A member that crashes at any disk operation recovers everything it may have acknowledged.

The script appends, votes, truncates, takes and installs snapshots, compacts and restarts. The process crashes
before and after each disk operation, by kill -9 or by power loss (every subset of unsynced names, and several
torn contents), and is then reopened.
"""

from functools import cache

import pytest

from swarmpy.sim.fakes.disk import SimStorage
from tests.adapters.raft.crashing import (
    SCRIPT,
    CrashingDisk,
    ScriptedMember,
    SimulatedCrash,
    View,
    killed,
    power_cuts,
)


def run_script(disk: CrashingDisk) -> ScriptedMember:
    """Run the script until it ends or the disk crashes."""
    scribe = ScriptedMember(disk)
    try:
        for step in SCRIPT:
            step(scribe)
    except SimulatedCrash:
        pass
    return scribe


@cache
def count_crash_points() -> int:
    """Return the number of crash points."""
    disk = CrashingDisk(SimStorage("count"))
    run_script(disk)
    return disk.sides


def check(before: ScriptedMember, after: View, *, where: str) -> None:
    """Check that acknowledged state survived, the pending write is atomic, and nothing else appeared."""
    acked, trying = before.acked, before.trying
    assert after.log in (acked.log, trying.log), where
    assert (after.term, after.vote) in {
        (acked.term, acked.vote),
        (trying.term, trying.vote),
    }, where
    assert after.term >= acked.term, where


def reopen(platter: SimStorage, before: ScriptedMember, *, where: str) -> None:
    """Recover and check the log, then check that it survives a write, a vote and a worst-case power loss."""
    scribe = ScriptedMember(CrashingDisk(platter))
    found = scribe.open()
    if not found.fresh:
        check(before, scribe.view(), where=where)
    else:
        assert before.acked.log == (), f"{where}: all is gone"
    scribe.elect(scribe.view().term + 1, "m1")
    scribe.append(b"goes on")
    again = ScriptedMember(CrashingDisk(platter.worst_case_copy()))
    again.open()
    assert again.view() == scribe.acked, f"{where}: and then lost after a second power cut"


@pytest.mark.parametrize("part", range(4))
def test_crash_at_any_disk_operation_loses_nothing(part: int) -> None:
    seen: set[str] = set()
    for at in range(1 + part, count_crash_points() + 1, 4):
        disk = CrashingDisk(platter := SimStorage("crash"), at)
        before = run_script(disk)
        assert disk.sides == at
        seen.add(disk.last.split()[1])
        for number, cut in enumerate([killed(platter), *power_cuts(platter)]):
            reopen(cut, before, where=f"died {disk.last!r} (side {at}), fate {number}")
    assert {"append", "sync", "rename", "sync_dir", "unlink"} <= seen


def test_snapshot_rename_is_synced_before_log_depends_on_it() -> None:
    """The process crashes between a snapshot's rename and the directory sync, restarts, then loses power."""
    for at in range(1, count_crash_points() + 1):
        disk = CrashingDisk(platter := SimStorage("crash"), at)
        before = run_script(disk)
        if not disk.last.startswith("before sync_dir raft/snapshot"):
            continue
        second = ScriptedMember(CrashingDisk(again := killed(platter)))
        second.open()
        third = ScriptedMember(CrashingDisk(again.worst_case_copy()))
        third.open()
        check(before, third.view(), where=f"died {disk.last!r}")


def test_crash_during_recovery_loses_nothing() -> None:
    """For a sample of first crashes, crash again at every operation of the recovery."""
    for at in range(1, count_crash_points() + 1, 13):
        first = CrashingDisk(platter := SimStorage("crash"), at)
        before = run_script(first)
        for second_at in range(1, 40):
            second = CrashingDisk(again := killed(platter), second_at)
            try:
                ScriptedMember(second).open()
                break
            except SimulatedCrash:
                where = f"died {first.last!r}, then {second.last!r}"
                for cut in (killed(again), *power_cuts(again, seeds=1)):
                    reopen(cut, before, where=where)
        else:
            raise AssertionError("the recovery never came to its end")
