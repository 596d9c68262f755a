"""A cluster of RaftLogs in one process and in virtual time."""

import asyncio
import dataclasses
from typing import Any

from swarmpy.adapters.raft import RaftLog, RaftSettings
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import Disk, RaftMember, RaftRole
from tests.adapters.raft.fakes import (
    FakeClock,
    FakeEntropy,
    FakeTransport,
    ListStateMachine,
    MemDisk,
    Network,
)

FAST = RaftSettings()


class Cluster:
    def __init__(self, names: str, seed: int = 1, **settings: Any) -> None:
        self.net = Network(seed)
        self.seed = seed
        self.settings = dataclasses.replace(FAST, **settings)
        self.disks: dict[str, MemDisk] = {}
        self.machines: dict[str, ListStateMachine] = {}
        self.logs: dict[str, RaftLog] = {}
        self.founders = [RaftMember(n, f"{n}:2377") for n in names]
        self.starts = 0

    async def boot(self) -> Cluster:
        for member in self.founders:
            await self.start(member.id, self.founders)
        return self

    async def start(
        self, name: str, bootstrap: list[RaftMember] | None = None, bulk: Disk | None = None
    ) -> RaftLog:
        self.starts += 1
        disk = self.disks.setdefault(name, MemDisk(self.seed + ord(name[0])))
        machine = self.machines[name] = ListStateMachine()
        log = RaftLog(
            name,
            f"{name}:2377",
            disk,
            FakeTransport(self.net, name),
            FakeClock(),
            FakeEntropy(self.seed * 1000 + self.starts),
            machine,
            PlaintextEncryptor(),
            bootstrap_members=bootstrap,
            settings=self.settings,
            snapshot_disk=bulk,
        )
        self.logs[name] = log
        await log.start()
        return log

    async def kill(self, name: str, *, tear: bool = False) -> None:
        """Simulate kill -9 plus power loss: unsynced data is lost."""
        self.net.kill(name)
        log = self.logs.pop(name)
        driver = log._driver
        if driver is not None:
            driver._stopping = True
            tasks = [driver._loop_task, *driver._background, *driver.transport._tasks]
            for link in driver.transport._links.values():
                tasks += [link.dialer, link.sender]
            for task in tasks:
                if task is not None:
                    task.cancel()
        log._fail_waiters()
        self.disks[name].crash(tear=tear)

    def leader(self) -> RaftLog | None:
        """Return the leader with the highest term."""
        leaders = [log for log in self.logs.values() if log.status().role is RaftRole.LEADER]
        return max(leaders, key=lambda log: log.status().term, default=None)

    async def wait_leader(self, timeout: float = 10.0, *, besides: str = "") -> RaftLog:
        async with asyncio.timeout(timeout):
            while True:
                leader = self.leader()
                if leader is not None and leader.self_id != besides:
                    return leader
                await asyncio.sleep(0.01)

    async def propose(self, entry: bytes, timeout: float = 10.0) -> int:
        leader = await self.wait_leader()
        return (await leader.propose(entry, timeout=timeout))[0]

    async def settle(self, timeout: float = 20.0) -> None:
        """Wait until all members have applied the same entries."""
        async with asyncio.timeout(timeout):
            while True:
                states = {tuple(m.values()) for n, m in self.machines.items() if n in self.logs}
                indexes = {log.status().applied_index for log in self.logs.values()}
                if len(states) == 1 and len(indexes) == 1:
                    return
                await asyncio.sleep(0.05)


def now() -> float:
    return asyncio.get_running_loop().time()


async def settled(size: str = "abc", **settings: Any) -> tuple[Cluster, str, list[str]]:
    """Return a cluster with one entry, the leader's name and the followers' names."""
    cluster = await Cluster(size, **settings).boot()
    leader = (await cluster.wait_leader()).self_id
    await cluster.propose(b"first")
    await asyncio.sleep(1)
    return cluster, leader, [name for name in size if name != leader]
