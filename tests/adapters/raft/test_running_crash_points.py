"""A running log that crashes at any disk operation keeps every acknowledged proposal.

Uses one real `RaftLog` in virtual time, with a background snapshot every few entries.
"""

import asyncio
import copy
from typing import Any

import pytest

from swarmpy.ports import AmbiguousError, RaftError
from swarmpy.sim.fakes.disk import SimStorage
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.crashing import CrashingDisk, SimulatedCrash, killed, power_cuts
from tests.adapters.raft.fakes import run_virtual

VALUES = [b"%d" % number for number in range(14)]
SETTINGS: dict[str, Any] = {"snapshot_entries": 4, "keep_entries": 2}


def cluster_on(disk: CrashingDisk, **settings: Any) -> Cluster:
    cluster = Cluster("a", **(settings or SETTINGS))
    cluster.disks["a"] = disk  # type: ignore[assignment]  # the same port
    return cluster


async def write_until_crash(disk: CrashingDisk) -> list[bytes]:
    """Propose the values in sequence, and return those that were acknowledged."""
    died = asyncio.Event()

    def heard(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        assert isinstance(context.get("exception"), SimulatedCrash), context
        died.set()

    asyncio.get_running_loop().set_exception_handler(heard)
    acked: list[bytes] = []

    async def write() -> None:
        cluster = cluster_on(disk)
        await cluster.boot()
        for word in VALUES:
            await cluster.propose(word)
            acked.append(word)
        await asyncio.sleep(1)  # let the last snapshot be stored

    writing = asyncio.ensure_future(write())
    death = asyncio.ensure_future(died.wait())
    await asyncio.wait({writing, death}, return_when=asyncio.FIRST_COMPLETED)
    death.cancel()
    if writing.done():
        writing.result()
    else:
        writing.cancel()
        await asyncio.gather(writing, return_exceptions=True)
    return acked


def recover(platter: SimStorage) -> list[bytes]:
    """Restart on `platter`, write one more value, and return the state machine's contents."""

    async def main() -> list[bytes]:
        cluster = await cluster_on(CrashingDisk(platter)).boot()
        await cluster.propose(b"after")
        return cluster.machines["a"].values()

    held: list[bytes] = run_virtual(main())
    return held


@pytest.mark.parametrize("part", range(2))
def test_running_log_keeps_acknowledged_writes_at_any_crash_point(part: int) -> None:
    count = CrashingDisk(SimStorage("count"))
    assert run_virtual(write_until_crash(count)) == VALUES
    snapshots = 0
    for at in range(1 + part, count.sides + 1, 2):
        disk = CrashingDisk(platter := SimStorage("crash"), at)
        acked = run_virtual(write_until_crash(disk))
        snapshots += "snapshot" in disk.last
        for cut in (killed(platter), platter.worst_case_copy(), *list(power_cuts(platter))[-3:]):
            held = recover(cut)
            words = held[:-1]
            assert held[-1] == b"after"
            assert words in (acked, VALUES[: len(acked) + 1]), f"died {disk.last!r} (side {at})"
    assert snapshots >= 10, "it also died while snapshots were stored"


def test_failed_sync_stops_log_without_acknowledging_or_retrying() -> None:
    """After EIO from fdatasync the pages are lost, and a second fdatasync would falsely succeed."""

    async def main() -> None:
        disk = CrashingDisk(platter := SimStorage("eio"))
        cluster = await cluster_on(disk, snapshot_entries=1000).boot()
        await cluster.propose(b"before")
        log = cluster.logs["a"]
        platter.failing_sync = 1
        with pytest.raises(AmbiguousError):
            await cluster.propose(b"lost")
        await log.failed.wait()
        sides = disk.sides
        assert disk.last.startswith("before sync raft/journal")
        with pytest.raises(RaftError):
            await log.propose(b"refused")
        await asyncio.sleep(5)
        assert disk.sides == sides, "nothing more is written, nothing is synced again"
        assert log.failure is not None
        assert "Input/output error" in log.failure
        await log.stop()
        # A restart must rewrite what it finds in the page cache to make it durable.
        await log.start()
        await cluster.propose(b"after")
        machine = cluster.machines["a"].values()
        assert machine in ([b"before", b"after"], [b"before", b"lost", b"after"])
        left = copy.deepcopy(platter).worst_case_copy()
        await log.stop()
        again = await cluster_on(CrashingDisk(left)).boot()
        await again.propose(b"again")
        assert again.machines["a"].values() == [*machine, b"again"]

    run_virtual(main())
