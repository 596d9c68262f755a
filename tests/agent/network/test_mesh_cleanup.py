"""Cleanup and repair of the routing mesh on a simulated kernel."""

import asyncio

from msgspec.structs import replace as with_

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model.network.dataplane import MeshTable
from swarmpy.model.network.tables import PublishedPort
from swarmpy.sim.fakes.load_balancer import SimMesh
from tests.agent.network.rig import INGRESS_NODES, NetworkRig, table, wait_until


def test_leftover_mesh_is_removed() -> None:
    """A port that was withdrawn while the agent was down must not stay published."""

    async def scenario(place: NetworkRig) -> None:
        await SimMesh(place.kernel.netfilter).apply(MeshTable("ingress", ("10.0.0.2",)), None)
        await asyncio.sleep(1.0)
        assert place.kernel.netfilter.mesh is not None, "the leader has not said anything yet"
        place.take(1)
        await wait_until(lambda: place.kernel.netfilter.mesh is None)

    NetworkRig().run(scenario)


def test_mesh_is_removed_after_failed_update() -> None:
    async def scenario(place: NetworkRig) -> None:
        port = PublishedPort(service_id="s", protocol="tcp", published=8080, target=80)
        meshed = table("ingress", "10.0.0", ingress=True, nodes=INGRESS_NODES, ports=(port,))
        place.take(1, meshed)
        await wait_until(lambda: 1 in place.applied)
        place.kernel.netfilter.failure_rate = 1.0
        place.take(2, with_(meshed, endpoints=()))
        await asyncio.sleep(2.0)
        place.kernel.netfilter.failure_rate = 0.0
        place.take(3)
        await wait_until(lambda: 3 in place.applied)
        assert 2 not in place.applied
        assert place.kernel.netfilter.mesh is None

    NetworkRig().run(scenario)


def test_promotion_unpublishes_manager_port() -> None:
    """Otherwise the mesh would intercept the other managers' connections."""

    async def scenario(place: NetworkRig) -> None:
        port = PublishedPort(service_id="s", protocol="tcp", published=2400, target=80)
        place.take(1, table("ingress", "10.0.0", ingress=True, nodes=INGRESS_NODES, ports=(port,)))
        await wait_until(
            lambda: place.kernel.netfilter.mesh is not None and bool(place.kernel.netfilter.mesh.table.ports)
        )
        place.worker.reserved_ports |= {2400}
        place.worker.changed()
        await wait_until(
            lambda: place.kernel.netfilter.mesh is not None and not place.kernel.netfilter.mesh.table.ports
        )

    NetworkRig().run(scenario)


def test_drift_is_repaired_on_busy_node() -> None:
    """Verification must not depend on the loop being idle."""

    async def scenario(place: NetworkRig) -> None:
        place.take(1, table("net", "10.0.1"), table("ingress", "10.0.0", ingress=True, nodes=INGRESS_NODES))
        await wait_until(lambda: 1 in place.applied)
        assert place.kernel.stack.inject_drift(namespace_name("net"), "bridge down")
        place.kernel.netfilter.flush_mesh()
        bridge = place.kernel.stack.namespaces[namespace_name("net")].bridge
        for _ in range(35):
            place.worker.wake_up()
            await asyncio.sleep(0.2)
        assert place.kernel.netfilter.mesh is not None
        assert bridge is not None
        assert bridge.up

    NetworkRig().run(scenario)
