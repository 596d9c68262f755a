"""What a node says about its ability to hold copies."""

import asyncio

from swarmpy.features.replication.agent.part import EXAMINE_INTERVAL
from swarmpy.plan.volumes.replicas import lacks_support
from swarmpy.sim.fakes.drbd import Drbd
from swarmpy.sim.fakes.replication import SimReplicas
from tests.node.cluster_harness import ClusterHarness


def test_a_node_lacks_support_until_its_packages_and_its_storage_are_right():
    context = ClusterHarness()
    machine = context.box("m1")
    host = machine.replicas = SimReplicas(
        Drbd(lambda *_: True), machine.volumes, lambda _: False, lambda _: None
    )
    host.unsupported = "install drbd-utils"
    host.storage_problem = "use another disk"

    async def reason():
        await asyncio.sleep(3 * EXAMINE_INTERVAL)
        [node] = (await context.on("m1", context.control("m1").read_state)).nodes
        return lacks_support(node)

    async def scenario():
        await context.serve(1)
        assert await reason() == "install drbd-utils"
        host.unsupported = ""
        assert await reason() == "use another disk"
        host.storage_problem = ""
        assert await reason() == ""

    context.run(scenario)
