"""Late messages: replies to an earlier process run, unnoticed restarts, and entries on a slow link."""

import asyncio
from collections.abc import Callable
from typing import Any

from swarmpy.ports import Body, RaftRole
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual
from tests.adapters.raft.stragglers import Tap, caught_up, with_a_straggler

MB = 1_000_000


class BlockedDisk:
    """A snapshot disk whose jobs block until released."""

    def __init__(self, disk: Any) -> None:
        self._disk = disk
        self.go = asyncio.Event()

    async def run_blocking(self, job: Callable[[], Any]) -> Any:
        await self.go.wait()
        return await self._disk.run_blocking(job)


def test_snapshot_installed_after_leader_restart_stops_no_member() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(2)
        await asyncio.sleep(20)  # let the leader's sequence number grow
        straggler = await cluster.start(lost)
        driver = straggler._driver
        assert driver is not None
        held = BlockedDisk(driver._snapshot_disk)
        driver._snapshot_disk = held  # type: ignore[assignment]
        async with asyncio.timeout(20):
            while driver.core._preparing_key is None:
                await asyncio.sleep(0.01)
        await cluster.kill(next(name for name in "abc" if name not in (leader, lost)))
        await cluster.kill(leader)
        log = await cluster.start(leader)
        await cluster.wait_leader()
        await asyncio.sleep(1)
        assert log.status().role is RaftRole.LEADER
        held.go.set()
        await caught_up(cluster, lost)
        assert log.failure is None

    run_virtual(main())


def test_snapshot_is_resent_after_unnoticed_receiver_restart() -> None:
    """The receiver restarted during a partition, so the leader's connection never broke."""

    async def main() -> None:
        cluster, _, lost = await with_a_straggler(12)
        tap = Tap(cluster, lost)
        forgot = False

        def forget(sent: int) -> None:
            nonlocal forgot
            driver = cluster.logs[lost]._driver
            if not forgot and sent > 6 * MB and driver is not None:
                forgot = True
                driver.core._incoming_key, driver.core._receive_buffer = None, bytearray()

        tap.on_piece = forget
        await cluster.start(lost)
        await caught_up(cluster, lost)
        assert forgot
        assert tap.sent < 24 * MB

    run_virtual(main())


def test_entries_in_flight_on_slow_link_are_not_resent() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"first")
        leader = (await cluster.wait_leader()).self_id
        lost = next(name for name in "abc" if name != leader)
        await cluster.kill(lost)
        for number in range(12):
            await cluster.propose(bytes([number]) * MB)
        cluster.net.bandwidth = MB / 2
        sent = 0

        def see(_source: str, target: str, body: Body) -> None:
            nonlocal sent
            if target == lost and body.get("type") == "append_entries":
                sent += sum(len(entry[0]) for entry in body["entries"])

        cluster.net.tap = see
        await cluster.start(lost)
        await caught_up(cluster, lost, timeout=40.0)
        assert sent < 20 * MB

    run_virtual(main())
