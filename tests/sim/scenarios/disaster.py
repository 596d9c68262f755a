"""A simulated cluster, its backup, and a spare machine to restore it on."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from swarmpy.model.commands import UpdateNode
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.node.node import Node
from swarmpy.ports import RestoreRequest
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.state.cluster_state import ClusterState
from tests.sim.scenarios.scripted import running_tasks, until
from tests.sim.scenarios.split_brain import SplitBrain, run_scenario

GRACE = 100


class Disaster:
    """A cluster of m1 to m3, w1 and w2 with one task each, its backup, and the spare machine `new`."""

    backup: ClusterState

    def __init__(self, split: SplitBrain) -> None:
        self.cluster, self.machines = split.cluster, split.machines
        self.new = self.cluster.sim.add_machine("new", "192.168.2.1", self._idle, "manager")

    async def _idle(self, machine: SimMachine) -> None:
        node = Node(SimDependencies(machine, self.cluster.settings, lambda *_: None))
        machine.program_state["node"] = node
        await node.start()
        await asyncio.Event().wait()

    def node(self, name: str) -> Any:
        return self.machines[name].program_state["node"]

    def state(self, name: str = "new") -> ClusterState:
        state = self.cluster.state_of(self.machines[name])
        assert state is not None
        return state

    def status(self, name: str, via: str = "new") -> NodeState:
        return next(item.status.state for item in self.state(via).nodes if item.hostname == name)

    def containers(self, *names: str) -> set[str]:
        found = (item for name in names for item in self.machines[name].dockerd.all_containers)
        return {item.id for item in found if item.state == "running"}

    def destroy(self, *names: str) -> None:
        for name in names or ("m1", "m2", "m3"):
            self.machines[name].auto_restart = False
            self.machines[name].kill(power=True)

    async def restart(self, name: str) -> None:
        self.machines[name].kill()
        self.machines[name].start()
        await asyncio.sleep(3)

    async def on(self, name: str, work: Coroutine[Any, Any, Any]) -> str:
        """Run `work` on the machine, and return its error message or ""."""
        try:
            await self.cluster.sim.loop.spawn(self.machines[name].process, work)
        except ClusterError as error:
            return error.message
        return ""

    async def restore(self, *, force: bool = False) -> str:
        request = RestoreRequest(self.backup, GRACE * SECOND, listen_address=self.new.address, force=force)
        return await self.on(self.new.name, self.node(self.new.name).restore(request))

    async def reconnect(self, name: str, to: str = "new", *, force: bool = False) -> str:
        return await self.on(name, self.node(name).reconnect(self.machines[to].address, force=force))

    async def set_role(self, name: str, role: str, via: str) -> None:
        node = self.state(via).nodes[self.node(name).view().node_id]
        spec = json.dumps({**json.loads(node.spec), "Role": role})
        command = UpdateNode(node=node.id, version=node.version, spec=spec)
        assert not await self.on(via, self.node(via).control.submit(command))

    async def wait_running(self, count: int) -> None:
        def running() -> int:
            return sum(task.status.state is task.desired is TaskState.RUNNING for task in self.state().tasks)

        await until(self.cluster, lambda: running() == count, 60)


def run(scene: Callable[[Disaster], Awaitable[None]]) -> None:
    async def main(split: SplitBrain) -> None:
        split.cluster.sim.loop.after_callback = lambda *_: None  # the Raft checker expects one history
        disaster = Disaster(split)
        disaster.new.start()
        await running_tasks(split.cluster, 5)
        disaster.backup = split.cluster.latest
        await scene(disaster)

    run_scenario(main, workers=2)
