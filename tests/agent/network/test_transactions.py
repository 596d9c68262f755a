"""How often a node programs load balancers while a stack starts: every container repeats each update.

tests/contracts/test_balancer.py counts what one update costs in the kernel.
"""

import asyncio
from dataclasses import replace

import pytest

from swarmpy.agent.observed import Sandbox
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.ports import SandboxTable
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.agent.network.rig import NetworkRig

NODES = ("here", "second", "third")
START_INTERVAL = 0.15
UPDATE_TIME = 0.04
"""Both in virtual seconds, as on a busy machine with two cores."""


class CountingBalancer(SimBalancer):
    def __init__(self, loop: SimLoop) -> None:
        self.netfilter = Netfilter(loop, "here", "seed", Trace(loop.time), lambda _: True)
        super().__init__(self.netfilter)
        self.transactions = 0

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        self.transactions += 1
        await asyncio.sleep(UPDATE_TIME)
        return await super().apply(sandbox, table, before)


def stack(services: int, started: int) -> NetworkTable:
    """Return a network with one task for each service, spread over the nodes."""
    entries = (ServiceEntry(id=f"s{n}", name=f"s{n}", vips=(f"10.0.1.{n}",)) for n in range(services))
    endpoints = (
        Endpoint(
            id=f"t{n}", name=f"s{n}.1", service_id=f"s{n}", node_id=NODES[n % 3], vtep=f"192.0.2.{n % 3 + 1}",
            mac=f"02:00:00:00:00:{n:02x}", addresses=(f"10.0.2.{n}",), serving=n < started,
        )
        for n in range(services)
    )  # fmt: skip
    return NetworkTable(
        id="net", name="net", vni=5000, mtu=1450, subnets=("10.0.0.0/16",), gateways=("10.0.0.1/16",),
        endpoints=tuple(endpoints), services=tuple(entries),
    )  # fmt: skip


@pytest.mark.parametrize(("services", "budget"), [(10, 18), (100, 300)])
def test_transactions_of_a_deployment(services: int, budget: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without coalescing, 100 services would take about 1,750. Each budget has room for one more round."""
    rig = NetworkRig()
    balancer, ports = CountingBalancer(rig.loop), rig.kernel.ports
    monkeypatch.setattr(rig.kernel, "ports", lambda process: replace(ports(process), balancer=balancer))

    async def transactions_in(seconds: float) -> int:
        await asyncio.sleep(seconds)
        count, balancer.transactions = balancer.transactions, 0
        return count

    async def scenario(_: NetworkRig) -> None:
        rig.take(1, stack(services, 0))
        for number in range(services):
            if NODES[number % 3] == "here":
                rig.sandboxes[f"t{number}"] = Sandbox(f"/ns/t{number}", ())
                rig.worker.wake_up()
            await asyncio.sleep(START_INTERVAL)
            rig.take(number + 2, stack(services, number + 1))
        assert await transactions_in(3) <= budget
        for sandbox in rig.sandboxes.values():
            for number in range(services):
                assert balancer.netfilter.pick_backend(sandbox.path, f"10.0.1.{number}") == f"10.0.2.{number}"
        rig.take(services + 2, stack(services, services))
        assert await transactions_in(60) == 0, "an unchanged table, and an idle minute"
        rig.take(services + 3, stack(services, services - 5))
        assert await transactions_in(3) == len(rig.sandboxes), "five tasks stop"

    rig.run(scenario)
