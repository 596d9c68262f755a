"""A Raft cluster with a member that needs a snapshot, and a tap on its messages."""

import asyncio
import itertools
from collections.abc import Callable
from typing import Any

from swarmpy.ports import Body
from tests.adapters.raft.cluster import Cluster, now

MIB = 1 << 20
BANDWIDTH = 20e6
"""Bytes per second."""


class Tap:
    """Observes each message as it is sent."""

    def __init__(self, cluster: Cluster, target: str) -> None:
        self.cluster, self.target = cluster, target
        self.pieces: list[tuple[str, int, int, int]] = []
        """(sender, snapshot's index, offset, size)"""
        self.acked: dict[str, int] = {}
        self.most_under_way = 0
        self.burst = self.largest_burst = 0
        self.burst_at = 0.0
        self.beats: dict[str, list[float]] = {}
        self.largest = 0
        self.on_piece: Callable[[int], None] = lambda sent: None
        cluster.net.tap = self.see

    def see(self, source: str, target: str, body: Body) -> None:
        kind = body.get("type")
        if kind == "append_entries":
            self.beats.setdefault(target, []).append(now())
        elif kind == "install" and target == self.target:
            size = len(body["data"])
            self.largest = max(self.largest, size)
            self.pieces.append((source, body["index"], body["offset"], size))
            under_way = body["offset"] + size - self.acked.get(source, 0)
            self.most_under_way = max(self.most_under_way, under_way)
            self.burst = size + (self.burst if self.burst_at == now() else 0)
            self.burst_at = now()
            self.largest_burst = max(self.largest_burst, self.burst)
            self.on_piece(body["offset"] + size)
        elif kind == "installed" and source == self.target:
            self.acked[target] = max(self.acked.get(target, 0), body["offset"])

    def longest_silence(self, target: str, begin: float, end: float) -> float:
        times = [begin, *(t for t in self.beats.get(target, ()) if begin <= t <= end), end]
        return max(b - a for a, b in itertools.pairwise(times))

    @property
    def sent(self) -> int:
        return sum(size for _, _, _, size in self.pieces)


async def with_a_straggler(megabytes: int, **settings: Any) -> tuple[Cluster, str, str]:
    """Return (cluster, leader, straggler) for three members, of which the straggler needs a snapshot."""
    chosen = {"snapshot_entries": 6, "keep_entries": 1, "keep_bytes": 1, **settings}
    cluster = await Cluster("abc", **chosen).boot()
    await cluster.propose(b"first")
    await cluster.settle()
    leader = (await cluster.wait_leader()).self_id
    lost = next(name for name in "abc" if name != leader)
    await cluster.kill(lost)
    for number in range(megabytes):
        await cluster.propose(bytes([number]) * MIB)
    for _ in range(8):
        await cluster.propose(b"last")
    await asyncio.sleep(2)
    cluster.net.bandwidth = BANDWIDTH
    assert (await cluster.wait_leader()).self_id == leader
    return cluster, leader, lost


async def caught_up(cluster: Cluster, name: str, timeout: float = 30.0) -> None:
    """Wait until this member has the same state as the leader."""
    async with asyncio.timeout(timeout):
        while True:
            leader = cluster.leader()
            if leader is not None and name in cluster.logs:
                mine, theirs = cluster.logs[name].status(), leader.status()
                if mine.applied_index == theirs.applied_index:
                    assert cluster.machines[name].entries == cluster.machines[leader.self_id].entries
                    return
            await asyncio.sleep(0.02)
