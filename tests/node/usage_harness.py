"""A simulated cluster with one task on each of three nodes, for tests of usage samples."""

import asyncio

from swarmpy.model.streams.usage import Usage
from tests.node.cluster_harness import ClusterHarness


class Sampled(ClusterHarness):
    """One task on each of three nodes."""

    def __init__(self) -> None:
        super().__init__(managers=1, workers=2)

    async def deploy(self) -> None:
        await self.serve(3)
        await asyncio.sleep(2)
        self.state = await self.on("m1", self.control("m1").read_state)
        self.tasks = {name: self.state.tasks_on(self.view(name).node_id)[0] for name in self.stage.machines}

    def load(self, name: str, cores: float) -> None:
        for container in self.box(name).dockerd.all_containers:
            container.set_load(self.stage.loop.time(), cores)

    async def sample(self) -> tuple[dict[str, float], list[str]]:
        """Return the cores used by node name, and the errors."""
        usage: Usage = await self.on("m1", lambda: self.control("m1").usage(self.state, self.tasks.values()))
        found = {name: usage.samples.get(task.id) for name, task in self.tasks.items()}
        return {name: round(one.cores, 1) for name, one in found.items() if one}, list(usage.missing.values())
