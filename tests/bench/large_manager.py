"""A manager of a large cluster, as a process, with the agents' ends of its sessions: see large_cluster.py.

    python -m tests.bench.large_manager FOLDER NAME

The manager is the daemon's own, with its log, its wire and its disk. Agents are in memory: they take what they are told,
and can say that it runs. What belongs here: what such a member is asked. What does not: being a member (raft_members.py).
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

import uvloop

from swarmpy.adapters.gc_tuning import GcTuner
from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.model import messages as m
from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, TaskStatus
from swarmpy.ports import Body, Peer
from tests.bench.raft_members import NAMES, Child
from tests.bench.raft_store import Stalls
from tests.bench.scheduler import service

BEAT = m.to_body(m.Heartbeat(seq=0))
BEATS = 50
"""Portions in which the agents are heard, each second."""


class ManagerChild(Child):
    """One manager; methods named do_X answer X. Times are seconds."""

    def __init__(self, folder: Path, name: str) -> None:
        self.store, self.stalls = Store(), Stalls()
        super().__init__(folder, name, self.store)
        self.part = self.manager = Manager(
            name, lambda: self.address, self.log, self.store, self.transport, self.clock, self.entropy
        )
        self.manager.register()
        self.told: set[str] = set()
        """Tasks that their nodes know of."""
        self.greeted: set[str] = set()
        self.ends: list[End] = []
        self._beside: list[asyncio.Task[None]] = []

    async def run(self) -> None:
        heap = GcTuner()
        heap.install()
        self._beside += [asyncio.create_task(self.stalls.watch()), asyncio.create_task(heap.run())]
        await super().run()
        for task in self._beside:
            task.cancel()
        await asyncio.gather(*self._beside, return_exceptions=True)

    async def do_greet(self, report: bool) -> dict[str, float]:
        """Every node's agent has its session. The leader knows all managers before they come."""
        self._beside.append(asyncio.create_task(self._beat()))
        await self.manager._writer.ready.wait()
        await self._when(0, lambda: all(self.store.state.nodes[name].manager_address for name in NAMES))
        started, nodes = time.monotonic(), list(self.store.state.nodes)
        for node in nodes:
            self._beside.append(asyncio.create_task(self._agent(node, report)))
            await asyncio.sleep(0)  # one after the other: all in one turn would cost the leader its term
        return {
            "all agent sessions established (s)": await self._when(
                started, lambda: len(self.greeted) == len(nodes)
            )
        }

    async def do_create(self, replicas: int) -> dict[str, float]:
        """One service, until the last of its tasks was sent to its node."""
        self.stalls.take()
        started, state = time.monotonic(), lambda: self.store.state
        await self.manager.control.submit(
            CreateService(id="service", spec=service(1, replicas, plain=True).spec)
        )
        found = {"service create accepted (s)": time.monotonic() - started}
        found["all tasks placed and committed (s)"] = await self._when(
            started, lambda: len(state().tasks) == replicas and not state().unassigned_tasks()
        )
        found["all tasks sent to their nodes (s)"] = await self._when(
            started, lambda: len(self.told) == replicas
        )
        longest = self.stalls.take()
        return found | {"longest event loop stall on the leader (ms)": 1000 * longest["stall"],
                        "of which on CPU (ms)": 1000 * longest["busy"]}  # fmt: skip

    async def do_running(self) -> dict[str, float]:
        """All agents said that theirs run, and that is committed."""
        started, tasks = time.monotonic(), self.store.state.tasks
        return {"from then until all tasks are reported running (s)": await self._when(started, lambda: all(
            task.status.state == TaskState.RUNNING for task in self.store.state.tasks.rows.values()
        ) and bool(tasks))}  # fmt: skip

    async def _when(self, started: float, done: Callable[[], bool]) -> float:
        """Seconds from then until it is so."""
        while not done():
            assert self.manager._writer.ready.is_set(), "another manager leads by now: measure again"
            await asyncio.sleep(0.05)
        return time.monotonic() - started

    async def _agent(self, node: Node, report: bool) -> None:
        """Have a session, and another one when that ends: the leader turns some away when all come at once."""
        hello = m.to_body(m.Hello(node_id=node.id, description=node.description))
        while True:
            await self.manager._dispatcher.serve(End(node.id, self, report), hello)
            await asyncio.sleep(1)

    async def _beat(self) -> None:
        """Every agent is heard once a second, a few of them at a time. Agents have clocks of their own: what was due
        while the leader had no time for it has arrived when it looks."""
        begun, said = time.monotonic(), 0
        while True:
            await asyncio.sleep(1 / BEATS)
            due = int((time.monotonic() - begun) * BEATS)
            for part in range(max(said, due - BEATS), due):  # one beat of each is enough
                for end in self.ends[part % BEATS :: BEATS]:
                    end.say(BEAT)
            said = due


class End:
    """The leader's end of an agent's channel, and all there is of that agent: it costs the leader's processor as
    little as it can, so that what is measured is the leader."""

    def __init__(self, node_id: str, child: ManagerChild, report: bool) -> None:
        self.peer = Peer(node_id, "worker", "c", "2", "10.0.0.2")
        self._child, self._report = child, report
        self._said: deque[Body] = deque()
        self._heard: asyncio.Future[None] | None = None
        self._number = 0
        child.ends.append(self)

    def say(self, body: Body) -> None:
        """The agent sends this."""
        self._said.append(body)
        if self._heard is not None and not self._heard.done():
            self._heard.set_result(None)

    async def recv(self) -> Body:
        while not self._said:
            self._heard = asyncio.get_running_loop().create_future()
            await self._heard
        return self._said.popleft()

    async def send(self, body: Body) -> None:
        if body["type"] == "welcome":
            self._child.greeted.add(self.peer.node_id)
        elif tasks := body.get("tasks"):
            self._child.told.update(task["id"] for task in tasks)
            if self._report:
                self._number += 1
                items = tuple((task["id"], TaskStatus(state=TaskState.RUNNING)) for task in tasks)
                self.say(m.to_body(m.StatusBatch(number=self._number, items=items)))

    async def close(self) -> None:
        self._child.ends.remove(self)


def main() -> None:
    directory, name = sys.argv[1:]
    uvloop.run(ManagerChild(Path(directory), name).run())


if __name__ == "__main__":
    main()
