"""Isolation tests for the routing mesh, on the real kernel.

They cover loopback ports, sources that the administrator blocks, and restricted IPv6 forwarding. Uses the
dual-stack nodes of test_mesh_ipv6.py.
"""

import socket
import struct
from collections.abc import Iterator

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftMesh
from swarmpy.ports import MeshPort, MeshTable
from tests.contracts.mesh_ipv6_lab import OLD, OUTSIDE, PORT, Node, build_lab, forwarding, repair, run_in
from tests.contracts.netlab import Lab, call, ip

pytestmark = pytest.mark.root

HOST, CLIENT, OTHER = "10.99.0.1", "10.99.0.200", "10.99.0.201"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with build_lab() as made:
        yield made


@pytest.fixture
async def mesh(lab: Lab) -> Lab:
    await repair(lab)
    return lab


# ---------------------------------------------------------------- the loopback


async def test_loopback_port_is_local_only(mesh: Lab) -> None:
    """A neighbour or a container sends a packet for 127.0.0.1 to the node's MAC."""
    node, seen = (
        mesh.nodes[0],
        run_in_netns(mesh.backends[0], socket.socket, socket.AF_INET, socket.SOCK_DGRAM),
    )
    with seen:
        seen.bind(("", 85))
        seen.settimeout(1)
        port = MeshPort("udp", 8085, 85, OLD[:1])
        for place, reached in (("", HOST), ("127.0.0.1", "127.0.0.1")):
            table = MeshTable("ingress", (node.old,), (port,), (("udp", 8085, place),))
            await node.mesh.apply(table, None)
            run_in_netns(mesh.outside, send_frame, mac_of(mesh, node), "127.0.0.1", b"forged")
            with pytest.raises(TimeoutError):
                seen.recv(100)
            with run_in_netns(node.space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as own:
                own.sendto(b"own", (reached, 8085))
                assert seen.recv(100) == b"own"
        await node.mesh.apply(MeshTable("ingress", (node.old,), (port,), (("udp", 8085, ""),)), None)
        run_in_netns(mesh.outside, send_frame, mac_of(mesh, node), HOST, b"plain")
        assert seen.recv(100) == b"plain", "such frames are whole"


def send_frame(mac: bytes, target: str, data: bytes) -> None:
    """Send a UDP datagram as a raw frame, bypassing the sender's routes."""
    udp = struct.pack("!HHHH", 40000, 8085, 8 + len(data), 0) + data
    head = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 20 + len(udp), 1, 0, 64, 17, 0,
                       socket.inet_aton(CLIENT), socket.inet_aton(target))  # fmt: skip
    total = sum(struct.unpack("!10H", head))
    total = (total & 0xFFFF) + (total >> 16)
    head = head[:10] + struct.pack("!H", ~((total & 0xFFFF) + (total >> 16)) & 0xFFFF) + head[12:]
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as link:
        link.bind(("eth0", 0))
        link.send(mac + link.getsockname()[4] + b"\x08\x00" + head + udp)


def mac_of(lab: Lab, node: Node) -> bytes:
    shown = ip(f"-n {lab.name(node.space)} link show dev eth0").split()
    return bytes.fromhex(shown[shown.index("link/ether") + 1].replace(":", ""))


# ---------------------------------------------------------------- the administrator's rules


def docker(lab: Lab, node: Node, *rules: str) -> None:
    """Set up Docker's filter chains with the administrator's `rules`."""
    for rule in ("-N DOCKER-USER", *(f"-A DOCKER-USER {rule}" for rule in rules), "-A FORWARD -j DOCKER-USER",
                 "-P FORWARD DROP"):  # fmt: skip
        run_in(lab, node.space, f"iptables {rule}")


@pytest.mark.parametrize("former", [False, True], ids=["fresh", "former"])
@pytest.mark.parametrize("end", [["-j RETURN"], [], [f"-s {OTHER} -j RETURN", "-j RETURN"]])
async def test_the_administrators_rules_come_first(mesh: Lab, end: list[str], former: bool) -> None:
    node, refused = mesh.nodes[0], f"-s {CLIENT} -p tcp --dport {PORT} -j REJECT --reject-with tcp-reset"
    ip(f"-n {mesh.name(mesh.outside)} address replace {OTHER}/24 dev eth0")
    # Older versions put their exceptions before all other rules.
    ours = [f"-{side} gwi -j ACCEPT" for side in "io"] if former else []
    docker(mesh, node, *ours, refused, *end)
    try:
        life = NftMesh(lambda _: node.ingress, node.space)
        print_of = await life.apply(node.table, None)

        async def holds() -> None:
            assert await life.observe() == print_of
            assert call(mesh.outside, HOST, PORT, source=(OTHER, 0))[1] == OTHER
            with pytest.raises(ConnectionRefusedError):
                call(mesh.outside, HOST, PORT, source=(CLIENT, 0))

        await holds()
        assert "gwi" not in run_in(mesh, node.space, "iptables -S DOCKER-USER")
        for rule in ("-D", "-I"):  # as Docker does whenever it starts
            run_in(mesh, node.space, f"iptables {rule} FORWARD -j DOCKER-USER")
        await holds()
        # Our rules moving ahead of the administrator's is detected as drift.
        run_in(mesh, node.space, "iptables -D FORWARD -j DOCKER-USER")
        run_in(mesh, node.space, "iptables -A FORWARD -j DOCKER-USER")
        assert await life.observe() == ""
        await life.apply(node.table, node.table)
        await holds()
        await life.clear()
        assert "gwi" not in run_in(mesh, node.space, "iptables -S")
    finally:
        run_in(mesh, node.space, "nft flush ruleset")
        ip(f"-n {mesh.name(mesh.outside)} address del {OTHER}/24 dev eth0")


# ---------------------------------------------------------------- forwarding over IPv6


@pytest.mark.parametrize("then", ["start", "leave"])
async def test_ruleset_flush_does_not_make_node_a_router(mesh: Lab, then: str) -> None:
    """The ruleset is flushed while the daemon is down. It must still know that it enabled forwarding."""
    node, behind = mesh.nodes[0], mesh.nodes[1]
    assert forwarding(mesh, node) == "1"
    run_in(mesh, node.space, "nft flush ruleset")
    life = NftMesh(lambda _: node.ingress, node.space)
    if then == "start":
        await life.apply(node.table, None)
        mesh.server.listen(behind.space, "behind", 9100, family=socket.AF_INET6)
        ip(f"-n {mesh.name(mesh.outside)} route add 2001:db8:a::/64 via {node.address}")
        ip(f"-n {node.name} route add 2001:db8:a::/64 via {behind.address}")
        ip(f"-n {behind.name} address add 2001:db8:a::2/128 dev lo")
        try:
            with pytest.raises(TimeoutError):
                call(mesh.outside, "2001:db8:a::2", 9100, timeout=1)
            assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        finally:
            ip(f"-n {mesh.name(mesh.outside)} route del 2001:db8:a::/64")
            ip(f"-n {node.name} route del 2001:db8:a::/64")
            ip(f"-n {behind.name} address del 2001:db8:a::2/128 dev lo")
        run_in(mesh, node.space, "nft flush ruleset")
        life = NftMesh(lambda _: node.ingress, node.space)
    await life.clear()
    assert forwarding(mesh, node) == "0"
