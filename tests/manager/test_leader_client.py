"""Calls to the leader, which may be lost while it is asked."""

from __future__ import annotations

import asyncio

from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.ports import Body, RaftMember, RaftRole, RaftStatus
from tests.manager.test_control import Dice, FollowerLog
from tests.manager.test_unresponsive_nodes import BlackHole, in_virtual_time
from tests.manager.test_writer import StepClock


class ElectingLog(FollowerLog):
    """A follower of m2, until it hears that m3 leads."""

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


class HalfDead(BlackHole):
    """The machine of m2 answers nothing any more."""

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        return {} if address == "m3:2377" else await super().call(address, method, body, timeout=timeout)


def test_the_doctor_asks_the_next_leader_as_soon_as_there_is_one() -> None:
    """It waited for the dead one until its patience was over, then said that there was no leader."""

    async def examine() -> None:
        store = Store()
        log = ElectingLog(store)
        manager = Manager("m1", lambda: "m1:2377", log, store, HalfDead(), StepClock(), Dice())  # type: ignore[arg-type]  # only calls are made
        asyncio.get_running_loop().call_later(1.0, log.elect, "m3")
        await manager.control.diagnose(())

    assert in_virtual_time(examine) < 2
