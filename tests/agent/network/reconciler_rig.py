"""The network reconciler on one simulated host with two running containers."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.agent.observed import Sandbox
from swarmpy.model.network.dataplane import SandboxTable
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.ports import NetworkError, NetworkPorts
from swarmpy.sim.fakes.firewall import SimFirewall, SimIpsec
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer, SimMesh
from swarmpy.sim.fakes.netstack import Netstack
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.agent.stubs import StubState, make_reconciler

PATHS = {"t1": "/ns/t1", "t2": "/ns/t2"}


class FaultyBalancer(SimBalancer):
    """A load balancer that fails for one sandbox."""

    refused = ""
    broken = False
    seconds = 0.0
    """Seconds per update."""
    changes = 0

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        self.changes += 1
        await asyncio.sleep(self.seconds)
        if self.broken:
            raise OSError("unexpected error")
        if sandbox == self.refused:
            raise NetworkError("no link has the ingress address (yet)")
        return await super().apply(sandbox, table, before)


class NullPort:
    """No-op DNS servers and driver."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        async def nothing(*_: Any, **__: Any) -> None:
            return None

        return (lambda *_: None) if name in {"set_resolver", "invalidate_cache"} else nothing


class ReconcilerRig:
    """A reconciler on one host with two running containers."""

    def __init__(self, loop: SimLoop) -> None:
        trace = Trace(loop.time)
        self.kernel = Netfilter(loop, "n1", "seed", trace, lambda _: True)
        self.balancer = FaultyBalancer(self.kernel)
        stack = Netstack(loop, "n1", "seed", trace, {"192.0.2.1": 1500})
        self.ports = NetworkPorts(
            overlay=SimOverlay(stack), sandboxes=NullPort(), balancer=self.balancer, mesh=SimMesh(self.kernel),
            firewall=SimFirewall(self.kernel), ipsec=SimIpsec(self.kernel), dns=NullPort(), driver=NullPort(),
            prober=NullPort(), path_prober=NullPort(), connections=NullPort(),
        )  # fmt: skip
        self.applied: list[int] = []
        self.unknown = False
        """Whether the Engine has yet to list its containers."""
        self.state = StubState(
            lambda: None if self.unknown else {key: Sandbox(path, ()) for key, path in PATHS.items()}
        )
        self.worker = make_reconciler(
            "n1", "192.0.2.1", self.ports, _NullDisk(), self.state, self.applied.append
        )


class _NullDisk:
    """A disk that discards writes."""

    async def run_blocking(self, _job: Callable[[], Any]) -> None:
        return None


def table(*serving: str) -> NetworkTable:
    ends = tuple(
        Endpoint(id=key, name=f"web.{key}", service_id="s", slot=key[1:], node_id="n1", vtep="192.0.2.1",
                 mac=f"02:00:00:00:00:0{key[1:]}", addresses=(f"10.0.1.{key[1:]}",), serving=key in serving)
        for key in ("t1", "t2")
    )  # fmt: skip
    return NetworkTable(
        id="n" * 25, name="front", vni=4097, mtu=1450, subnets=("10.0.1.0/24",), gateways=("10.0.1.100/24",),
        endpoints=ends, services=(ServiceEntry(id="s", name="web", vips=("10.0.1.50",)),),
    )  # fmt: skip


def run_scenario(scenario: Callable[[ReconcilerRig], Awaitable[None]]) -> None:
    loop = SimLoop()

    async def run() -> None:
        scene = ReconcilerRig(loop)
        working = asyncio.ensure_future(scene.worker.run())
        playing = asyncio.ensure_future(scenario(scene))
        await asyncio.wait({working, playing}, return_when=asyncio.FIRST_COMPLETED)
        if not playing.done():
            playing.cancel()
            working.result()  # it ended unexpectedly: raise the cause
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)
        playing.result()

    loop.run(run())
