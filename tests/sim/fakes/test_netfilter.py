"""Tests of the simulated load balancer: backend selection, fingerprints and injected failures."""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmpy.ports import MeshPort, MeshTable, NetworkError, Return, SandboxTable, VirtualService
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer, SimMesh
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

FULL_TABLE = SandboxTable(
    services=(VirtualService("10.0.0.2", ("10.0.0.3", "10.0.0.4")), VirtualService("10.0.0.5", ())),
    ingress_address="10.1.0.9", returns=(Return(1, "02:00:00:00:00:01", "10.1.0.2"),),
)  # fmt: skip
REDUCED_TABLE = SandboxTable(services=(VirtualService("10.0.0.2", ("10.0.0.4",)),))
MESH = MeshTable(
    network_id="ingress", addresses=("10.1.0.2",),
    ports=(MeshPort("tcp", 80, 8080, ("10.1.0.9",)), MeshPort("udp", 53, 53, ())),
    hosts=(("tcp", 80, ""), ("udp", 53, "192.0.2.1")),
)  # fmt: skip


def run_scenario(scenario: Callable[[SimLoop, Netfilter], Coroutine[Any, Any, Any]]) -> Any:
    loop = SimLoop()
    return loop.run(scenario(loop, Netfilter(loop, "w1", "seed", Trace(loop.time), "gone".__ne__)))


def test_backend_selection() -> None:
    async def scenario(loop: SimLoop, kernel: Netfilter) -> None:
        balancer = SimBalancer(kernel)
        assert kernel.pick_backend("s", "10.0.0.2") is None
        await balancer.apply("s", FULL_TABLE, None)
        assert Counter(kernel.pick_backend("s", "10.0.0.2") for _ in range(4)) == {
            "10.0.0.3": 2,
            "10.0.0.4": 2,
        }
        assert kernel.pick_backend("s", "10.0.0.5") == ""
        assert kernel.pick_backend("s", "10.0.0.6") is None
        assert kernel.pick_backend("other", "10.0.0.2") is None
        assert kernel.return_addresses("s") == {"10.1.0.2"}
        await balancer.apply("s", REDUCED_TABLE, FULL_TABLE)
        assert {kernel.pick_backend("s", "10.0.0.2") for _ in range(4)} == {"10.0.0.4"}
        mesh = SimMesh(kernel)
        assert kernel.pick_ingress_backend("tcp", 80) is None
        await mesh.apply(MESH, None)
        assert kernel.pick_ingress_backend("tcp", 80) == "10.1.0.9"
        assert kernel.pick_ingress_backend("udp", 53) is None
        assert kernel.pick_ingress_backend("udp", 53, "192.0.2.1") == ""
        assert kernel.pick_ingress_backend("tcp", 80, ipv6=True) is None

    run_scenario(scenario)


def test_mesh_over_ipv6() -> None:
    ipv6 = MeshTable(
        network_id="ingress", addresses=("10.1.0.2", "fd00::2"),
        ports=(MeshPort("tcp", 80, 8080, ("10.1.0.9", "fd00::9")), MeshPort("udp", 53, 53, ("10.1.0.9",))),
        hosts=(("tcp", 80, ""), ("udp", 53, "2001:db8::1")),
    )  # fmt: skip

    async def scenario(loop: SimLoop, kernel: Netfilter) -> None:
        await SimMesh(kernel).apply(ipv6, None)
        assert {kernel.pick_ingress_backend("tcp", 80) for _ in range(3)} == {"10.1.0.9"}
        assert {kernel.pick_ingress_backend("tcp", 80, ipv6=True) for _ in range(3)} == {"fd00::9"}
        assert kernel.pick_ingress_backend("udp", 53, ipv6=True) is None
        assert kernel.pick_ingress_backend("udp", 53, "2001:db8::1") == ""
        ways = (
            Return(1, "02:00:00:00:00:01", "10.1.0.2", "fd00::2"),
            Return(2, "02:00:00:00:00:02", "10.1.0.3"),
        )
        await SimBalancer(kernel).apply("s", SandboxTable(returns=ways), None)
        assert kernel.return_addresses("s") == {"10.1.0.2", "fd00::2", "10.1.0.3"}

    run_scenario(scenario)


def test_fingerprints() -> None:
    async def scenario(loop: SimLoop, kernel: Netfilter) -> None:
        balancer, mesh = SimBalancer(kernel), SimMesh(kernel)
        assert await balancer.observe("s") == await mesh.observe() == ""
        print_of, of_mesh = await balancer.apply("s", FULL_TABLE, None), await mesh.apply(MESH, None)
        assert await balancer.observe("s") == print_of != ""
        assert await mesh.observe() == of_mesh != ""
        assert await balancer.apply("s", REDUCED_TABLE, FULL_TABLE) != print_of
        assert await balancer.apply("s", FULL_TABLE, None) == print_of
        kernel.flush("s")
        kernel.flush_mesh()
        assert await balancer.observe("s") == await mesh.observe() == ""
        await balancer.apply("s", FULL_TABLE, FULL_TABLE)
        await balancer.clear("s")
        await mesh.clear()
        assert await balancer.observe("s") == await mesh.observe() == ""
        with pytest.raises(NetworkError, match="cannot open network namespace"):
            await balancer.apply("gone", FULL_TABLE, None)
        await balancer.clear("gone")

    run_scenario(scenario)


def test_full_and_partial_failures() -> None:
    async def scenario(loop: SimLoop, kernel: Netfilter) -> None:
        balancer = SimBalancer(kernel)
        print_of = await balancer.apply("s", REDUCED_TABLE, None)
        kernel.failure_rate = 1.0
        with pytest.raises(NetworkError, match="Cannot allocate memory"):
            await balancer.apply("s", FULL_TABLE, REDUCED_TABLE)
        assert await balancer.observe("s") == print_of
        kernel.failure_rate, kernel.partial_failure_rate = 0.0, 1.0
        with pytest.raises(NetworkError, match="timed out"):
            await balancer.apply("s", FULL_TABLE, REDUCED_TABLE)
        assert await balancer.observe("s") == ""
        assert kernel.pick_backend("s", "10.0.0.5") == ""
        kernel.heal()
        assert await balancer.apply("s", FULL_TABLE, REDUCED_TABLE) == await balancer.observe("s")

    run_scenario(scenario)


def test_pending_change_completes_after_agent_dies() -> None:
    async def scenario(loop: SimLoop, kernel: Netfilter) -> None:
        agent = Process("w1")
        kernel.hang()
        loop.spawn(agent, SimBalancer(kernel).apply("s", REDUCED_TABLE, None))
        await asyncio.sleep(1)
        assert kernel.pick_backend("s", "10.0.0.2") is None
        loop.kill(agent)
        kernel.unhang()
        await asyncio.sleep(1)
        assert kernel.pick_backend("s", "10.0.0.2") == "10.0.0.4"
        assert await SimBalancer(kernel).observe("s") != ""
        kernel.power_cut()
        assert await SimBalancer(kernel).observe("s") == ""

    run_scenario(scenario)
