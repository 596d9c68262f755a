"""Manager process with stub agent sessions, used by large_cluster.py.

    python -m tests.bench.large_manager FOLDER NAME

The manager uses the real Raft log, RPC transport and disk. The in-memory agents accept assignments and can
report them as running.
"""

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

HEARTBEAT = m.to_body(m.Heartbeat(seq=0))
HEARTBEAT_BATCHES = 50
"""Heartbeat batches per second."""


class ManagerChild(Child):
    """A manager process. Method do_X handles command X. Times are in seconds."""

    def __init__(self, folder: Path, name: str) -> None:
        self.store, self.stalls = Store(), Stalls()
        super().__init__(folder, name, self.store)
        self.part = self.manager = Manager(
            name, lambda: self.address, self.log, self.store, self.transport, self.clock, self.entropy
        )
        self.manager.register()
        self.told: set[str] = set()
        """IDs of the tasks sent to their nodes."""
        self.greeted: set[str] = set()
        self.ends: list[StubChannel] = []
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
        """Open a session for every node, once the leader knows all managers' addresses."""
        self._beside.append(asyncio.create_task(self._beat()))
        await self.manager._writer.ready.wait()
        await self._when(0, lambda: all(self.store.state.nodes[name].manager_address for name in NAMES))
        started, nodes = time.monotonic(), list(self.store.state.nodes)
        for node in nodes:
            self._beside.append(asyncio.create_task(self._agent(node, report)))
            # yield: opening all sessions in one iteration would cost the leader its term
            await asyncio.sleep(0)
        return {
            "all agent sessions established (s)": await self._when(
                started, lambda: len(self.greeted) == len(nodes)
            )
        }

    async def do_create(self, replicas: int) -> dict[str, float]:
        """Create a service and time until its last task is dispatched."""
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
        """Time until the running status of every task is committed."""
        started, tasks = time.monotonic(), self.store.state.tasks
        return {"from then until all tasks are reported running (s)": await self._when(started, lambda: all(
            task.status.state == TaskState.RUNNING for task in self.store.state.tasks.rows.values()
        ) and bool(tasks))}  # fmt: skip

    async def _when(self, started: float, done: Callable[[], bool]) -> float:
        """Wait until `done` returns true and return the seconds since `started`."""
        while not done():
            assert self.manager._writer.ready.is_set(), "leadership changed: rerun the benchmark"
            await asyncio.sleep(0.05)
        return time.monotonic() - started

    async def _agent(self, node: Node, report: bool) -> None:
        """Keep a session open, reconnecting when it ends. The leader rejects some sessions during a burst."""
        hello = m.to_body(m.Hello(node_id=node.id, description=node.description))
        while True:
            await self.manager._dispatcher.serve(StubChannel(node.id, self, report), hello)
            await asyncio.sleep(1)

    async def _beat(self) -> None:
        """Send each agent's heartbeat once a second, in batches.

        Real agents run independently of the leader, so heartbeats that fell due during a stall are delivered
        right after it.
        """
        begun, said = time.monotonic(), 0
        while True:
            await asyncio.sleep(1 / HEARTBEAT_BATCHES)
            due = int((time.monotonic() - begun) * HEARTBEAT_BATCHES)
            for part in range(max(said, due - HEARTBEAT_BATCHES), due):  # at most one heartbeat per agent
                for end in self.ends[part % HEARTBEAT_BATCHES :: HEARTBEAT_BATCHES]:
                    end.say(HEARTBEAT)
            said = due


class StubChannel:
    """Stub agent channel in the leader's process. It uses minimal CPU so that the results reflect the
    leader.
    """

    def __init__(self, node_id: str, child: ManagerChild, report: bool) -> None:
        self.peer = Peer(node_id, "worker", "c", "2", "10.0.0.2")
        self._child, self._report = child, report
        self._said: deque[Body] = deque()
        self._heard: asyncio.Future[None] | None = None
        self._number = 0
        child.ends.append(self)

    def say(self, body: Body) -> None:
        """Queue a message from the agent."""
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
