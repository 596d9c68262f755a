"""The routing mesh on the real overlay: the balancer, mesh and overlay must not undo each other's changes.

There are two nodes, a backend on the second, and an external client. Traffic entering at either node reaches
the backend over VXLAN with the client's address.
"""

import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.ports import Neighbor, Return, SandboxTable, VethPort
from tests.contracts.mesh_overlay_lab import (
    BACKEND,
    BACKEND6,
    MTU,
    NETWORK,
    OUTSIDE,
    OUTSIDE6,
    Node,
    set_up,
)
from tests.contracts.netlab import Lab, call, connect, exchange, ip, udp_socket

pytestmark = pytest.mark.root


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    made = Lab()
    made.nodes = []
    with tempfile.TemporaryDirectory() as directory:
        try:
            made.bridge("under")
            made.outside = made.space("outside")
            made.plug(made.outside, "eth0", "under", f"{OUTSIDE}/24", f"{OUTSIDE6}/64")
            made.nodes = [Node(made, number, Path(directory) / str(number)) for number in (1, 2)]
            yield made
        finally:
            for node in made.nodes:
                await node.mesh.clear()
                await node.overlay.clear()
                node.overlay.close()
                # the overlay bind-mounts its directory when it creates the first namespace
                subprocess.run(["umount", str(node.directory)], capture_output=True, check=False)
            made.close()


async def test_every_node_reaches_remote_backend(lab: Lab) -> None:
    await set_up(lab)
    prints = [await node.mesh.apply(node.table, None) for node in lab.nodes]
    for _ in range(2):
        for node, print_of in zip(lab.nodes, prints, strict=True):
            assert call(lab.outside, node.address, 8080) == ("backend", OUTSIDE)
            assert call(node.space, "127.0.0.1", 8080) == ("backend", node.own)
            assert call(lab.outside, node.address6, 8080) == ("backend", OUTSIDE6)
            assert call(node.space, "::1", 8080) == ("backend", node.own6)
            for address, client in ((node.address, OUTSIDE), (node.address6, OUTSIDE6)):
                with udp_socket(lab.outside, address, 8080) as made:
                    made.send(b"x")
                    assert made.recv(100).decode().split() == ["backend", client]
            # reconciling the overlay must not disturb the mesh
            await node.overlay.ensure(node.link)
            assert (await node.overlay.observe())[NETWORK].link == node.link
            assert await node.mesh.observe() == print_of
    first = lab.nodes[0]
    await first.mesh.clear()
    assert (await first.overlay.observe())[NETWORK].link == first.link
    with pytest.raises(ConnectionRefusedError):
        call(lab.outside, first.address, 8080)


async def test_mesh_is_restored_after_network_is_recreated(lab: Lab) -> None:
    first, _ = lab.nodes
    await set_up(lab)
    await first.mesh.apply(first.table, None)
    seen = (await first.overlay.observe())[NETWORK]
    await first.overlay.remove(NETWORK)
    assert await first.mesh.observe() == ""
    await first.overlay.ensure(first.link)
    await first.overlay.update_neighbors(NETWORK, list(seen.neighbours.values()), [])
    print_of = await first.mesh.apply(first.table, first.table)
    assert await first.mesh.observe() == print_of
    assert call(lab.outside, first.address, 8080) == ("backend", OUTSIDE)
    assert call(lab.outside, first.address6, 8080) == ("backend", OUTSIDE6)


async def program(balancer: str, space: str, table: SandboxTable) -> None:
    """IPVS itself may be missing here, and has no part in the isolation: the rules of its marker do."""
    if balancer == "nftables":
        await NftBalancer().apply(space, table, None)
    else:
        marker = NftMarker()
        run_in_netns(space, lambda: marker.write(space, table, {}, marker.read(space)))


def reaches(space: str, address: str, port: int) -> list[bool]:
    """Return whether TCP and UDP get an answer. Only where none is expected is the wait short."""
    results = []
    for attempt in (lambda: call(space, address, port, timeout=0.3), lambda: ask(space, address, port, 0.3)):
        try:
            results.append(bool(attempt()))
        except OSError:
            results.append(False)
    return results


def ask(space: str, address: str, port: int, timeout: float = 10) -> list[str]:
    with udp_socket(space, address, port) as made:
        made.settimeout(timeout)
        made.send(b"x")
        return made.recv(100).decode().split()


@pytest.mark.parametrize("balancer", ["nftables", "ipvs"])
async def test_only_nodes_open_connections_on_an_isolated_ingress_network(lab: Lab, balancer: str) -> None:
    """Another task is on the first node. It has no rules at first, as on a node with an older version."""
    backend, (first, second) = await set_up(lab), lab.nodes
    mac, own, own6 = "02:00:00:00:01:12", "10.60.0.12", "fd60::12"
    other, end = lab.space("other"), await first.overlay.add_veth(VethPort("other", NETWORK, mac, MTU))
    await second.overlay.update_neighbors(NETWORK, [Neighbor(mac, first.address, (own, own6))], [])
    ip(f"-n {lab.name(first.space)} link set {end} netns {lab.name(other)} name ing0")
    for command in (
        f"address add {own}/24 dev ing0",
        f"address add {own6}/64 dev ing0 nodad",
        "link set ing0 up",
    ):
        ip(f"-n {lab.name(other)} {command}")
    proxy = first.overlay.namespace(NETWORK)
    for family in (socket.AF_INET, socket.AF_INET6):
        lab.server.listen(proxy, "proxy", 443, family=family)
    for node in lab.nodes:
        await node.mesh.apply(node.table, None)
    returns = tuple(Return(number, node.mac, node.own, node.own6) for number, node in enumerate(lab.nodes, 1))
    peers, table = (first.mac, second.mac), SandboxTable((), BACKEND, returns, BACKEND6)
    targets = [(BACKEND, 80), (BACKEND6, 80), (first.own, 443), (first.own6, 443)]

    def assert_open() -> None:
        for address, port in targets:
            assert call(other, address, port)[1] in (own, own6)
        assert ask(other, BACKEND6, 80) == ["backend", own6]

    await program(balancer, backend, table)
    assert_open()
    with connect(lab.outside, first.address, 8080)[0] as visitor, connect(proxy, BACKEND, 80)[0] as routed:
        await program(balancer, backend, replace(table, ingress_peers=peers))
        assert exchange(visitor) == exchange(routed) == "backend"
    assert [reaches(other, *target) for target in targets[:2]] == [[False, False]] * 2
    for node in lab.nodes:
        for address, client in ((node.address, OUTSIDE), (node.address6, OUTSIDE6)):
            assert (
                list(call(lab.outside, address, 8080))
                == ask(lab.outside, address, 8080)
                == ["backend", client]
            )
        assert call(node.space, "127.0.0.1", 8080) == call(node.overlay.namespace(NETWORK), BACKEND, 80)
        for address, client in (("127.0.0.1", node.own), ("::1", node.own6)):
            assert ask(node.space, address, 8080) == ["backend", client]
    ip(f"-n {lab.name(backend)} link set lo up")
    assert call(backend, BACKEND, 80) == ("backend", BACKEND), "as the readiness probe connects"

    await program(balancer, backend, table)
    starting = SandboxTable(ingress_peers=peers)
    for isolated in (starting, SandboxTable((), own, returns, own6, peers)):
        await program(balancer, other, isolated)
        assert [reaches(other, *target) for target in targets[:2]] == [[False, False]] * 2
        for target in targets[2:]:
            with pytest.raises(ConnectionRefusedError):
                call(other, *target)
    await program(balancer, other, SandboxTable((), own, returns, own6))
    assert_open()
