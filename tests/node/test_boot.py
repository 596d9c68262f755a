"""At boot the Engine's socket accepts requests, but the Engine starts only once the daemon is ready."""

import asyncio

from swarmpy.features.replication.agent.part import EXAMINE_INTERVAL
from swarmpy.sim.fakes.drbd import Drbd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.replication import SimReplicas
from tests.node.cluster_harness import ClusterHarness


class ReplicasOnEngineDisk(SimReplicas):
    """Asks the Engine where its disk is, as the real adapter does."""

    def __init__(self, machine):
        super().__init__(Drbd(lambda *_: True), machine.volumes, lambda _: False, lambda _: None)
        self._engine = SimEngine(machine.dockerd)

    async def room(self):
        await self._engine.info()
        return await super().room()


def test_nodes_start_without_an_answer_from_the_engine():
    context = ClusterHarness(managers=1, workers=1)
    machines = context.stage.machines.values()
    for machine in machines:
        machine.replicas = ReplicasOnEngineDisk(machine)

    async def described_rooms():
        state = await context.control("m1").read_state()
        return [node.description.replication.room for node in state.nodes]

    async def scenario():
        await context.serve(2)
        for machine in machines:
            machine.kill()
            machine.dockerd.hang()
            machine.volumes.free_bytes = 0
            machine.start()
        await context.until(lambda: all(machine.program_state.get("joined") for machine in machines))
        for machine in machines:
            machine.dockerd.unhang()
        await asyncio.sleep(EXAMINE_INTERVAL / 2)
        assert await context.on("m1", described_rooms) == [0, 0]

    context.run(scenario)
