"""Test harness: the network reconciler on a simulated kernel, in virtual time, with tables from the test."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.observed import Sandbox
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network.tables import Endpoint, IngressNode, NetworkTable, ServiceEntry, compute_delta
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.fakes.kernel import Kernel
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.agent.stubs import StubState, make_reconciler

MAX_STATE_READS = 2000
"""Number of state reads within one iteration that indicates an endless loop."""


def table(key: str, subnet: str, **more: Any) -> NetworkTable:
    ends = tuple(
        Endpoint(id=f"t{n}", name=f"web.{n}", service_id="s", node_id=node, vtep=f"192.0.2.{n}",
                 mac=f"02:00:00:00:00:0{n}", addresses=(f"{subnet}.{n + 10}",), serving=True)
        for n, node in ((1, "here"), (2, "there"))
    )  # fmt: skip
    return NetworkTable(id=key, name=key, vni=5000 + len(key), mtu=1450, subnets=(f"{subnet}.0/24",),
                 gateways=(f"{subnet}.1/24",), endpoints=ends,
                 services=(ServiceEntry(id="s", name="web", vips=(f"{subnet}.9",)),), **more)  # fmt: skip


INGRESS_NODES = (
    IngressNode(id="here", number=2, vtep="192.0.2.1", mac="02:00:00:00:01:02", addresses=("10.0.0.2",)),
)


class NetworkRig:
    """A simulated kernel and its reconciler."""

    def __init__(self) -> None:
        self.loop = SimLoop()
        self.problems: list[BaseException] = []
        trace = Trace(self.loop.time)
        self.kernel = Kernel(
            self.loop, "w1", "seed", trace, "192.0.2.1", lambda _, item: self.problems.append(item)
        )
        self.looks = 0
        self.sandboxes: dict[str, Sandbox] = {}
        self.applied: list[int] = []
        self.state = StubState(self._seen)
        self.worker: NetworkReconciler

    def _seen(self) -> Mapping[str, Sandbox]:
        self.looks += 1
        assert self.looks < MAX_STATE_READS, "a turn never ends"
        return self.sandboxes

    def take(self, seq: int, *tables: NetworkTable) -> None:
        deltas = tuple(compute_delta(None, item) for item in tables)
        self.worker.update_tables(NetworkUpdates(seq=seq, full=True, deltas=deltas, removed=()))

    def run(self, scenario: Callable[[NetworkRig], Coroutine[Any, Any, None]]) -> None:
        async def main() -> None:
            process = Process("agent")
            self.worker = make_reconciler(
                "here", "192.0.2.1", self.kernel.ports(process), SimDisk(SimStorage("seed"), process), self.state,
                self.applied.append,
            )  # fmt: skip
            working = asyncio.ensure_future(self.worker.run())
            playing = asyncio.ensure_future(scenario(self))
            done, _ = await asyncio.wait({working, playing}, return_when="FIRST_COMPLETED")
            for item in done:
                item.result()

        self.loop.run(main())
        assert not self.problems


async def wait_until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.05)
