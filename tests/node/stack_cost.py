"""Counts what it costs a simulated cluster to give every service of a stack a new image, with the real CLI and API.

Every fifth service has a volume, so the release begins with a snapshot. `python -m tests.node.stack_cost` prints
the counts, and the functions whose calls grow most with the stack.
"""

import asyncio
import json

from swarmpy.plan.releases import history
from swarmpy.sim.fakes.api import SimApi
from swarmpy.sim.fakes.terminal import run_command, simulated_clients
from tests.node.change_cost import LEADER, WINDOW, Cost, _compare, _count
from tests.node.cluster_harness import ClusterHarness

STACK = "shop"
DEPLOY = ["stack", "deploy", "--detach", "--resolve-image", "never", "-c", "-", STACK]


def _compose_file(services: int, version: int) -> bytes:
    declared = {f"s{number}": {"image": f"web:{version}"} for number in range(services)}
    volumes = dict.fromkeys(list(declared)[::5])
    for name in volumes:
        declared[name]["volumes"] = [f"{name}:/data"]
    return json.dumps({"services": declared, "volumes": volumes}).encode()


def release_cost(services: int) -> Cost:
    """Return the cost of the second deployment, on three nodes."""
    cluster, costs = ClusterHarness(workers=2), []
    cluster.cluster.settings = type(cluster.cluster.settings)()

    async def deploy(version):
        machine = cluster.box(LEADER)
        api = SimApi(machine, cluster.node(LEADER), machine.program_state["dependencies"])
        file = _compose_file(services, version)
        output = await run_command(DEPLOY, machine.clock, lambda: api.connect(None, 1), file)
        assert output.code == 0, output.text

    async def scenario():
        await deploy(1)
        await cluster.until(lambda: len(cluster.running()) == services, 120)
        await asyncio.sleep(WINDOW)
        costs.append(await _count(cluster, lambda: asyncio.sleep(0)))
        before = cluster.running()
        costs.append(await _count(cluster, lambda: deploy(2)))
        assert len(cluster.running().keys() - before.keys()) == services
        state = await cluster.on(LEADER, cluster.control(LEADER).read_state)
        assert history.latest(state, STACK).state == "succeeded"
        (snapshot,) = (one for one in state.snapshots if one.precedes_release)
        assert (snapshot.state, len(snapshot.volumes)) == ("complete", services // 5)

    with simulated_clients():
        cluster.run(scenario)
    idle, busy = costs
    for node, calls in idle.calls.items():
        busy.calls[node].subtract(calls)
    busy.sent -= idle.sent
    return busy


if __name__ == "__main__":
    _compare("10 and 20 services", release_cost(10), release_cost(20))
