"""Calls to a leader that is lost during the call."""

import asyncio

from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.ports import Body, RaftMember, RaftRole, RaftStatus
from tests.manager.fakes import CountingEntropy
from tests.manager.follower import FollowerLog
from tests.manager.unresponsive_nodes import BlackHole, in_virtual_time
from tests.manager.writer_harness import StepClock


class ElectingLog(FollowerLog):
    """Follows m2 until m3 is elected."""

    leader = "m2"

    def status(self) -> RaftStatus:
        members = tuple(RaftMember(name, f"{name}:2377") for name in ("m1", "m2", "m3"))
        return RaftStatus(RaftRole.FOLLOWER, 1, self.leader, 9, 9, members)

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        while self.status() == previous:
            self._moved.clear()
            await self._moved.wait()
        return self.status()

    def elect(self, name: str) -> None:
        self.leader = name
        self._moved.set()


class DeadLeaderTransport(BlackHole):
    """A transport on which m2 is unresponsive."""

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        return {} if address == "m3:2377" else await super().call(address, method, body, timeout=timeout)


def test_diagnostics_switch_to_new_leader_immediately() -> None:
    """Waiting for the dead leader would use up the timeout and report that there is no leader."""

    async def examine() -> None:
        store = Store()
        log = ElectingLog(store)
        manager = Manager(
            "m1", lambda: "m1:2377", log, store, DeadLeaderTransport(), StepClock(), CountingEntropy()
        )  # type: ignore[arg-type]  # only calls are made
        asyncio.get_running_loop().call_later(1.0, log.elect, "m3")
        await manager.control.diagnose(())

    assert in_virtual_time(examine) < 2
