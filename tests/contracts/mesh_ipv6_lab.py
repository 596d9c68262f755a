"""Nodes, backends and clients in network namespaces, for the routing mesh over IPv6."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, NftMesh
from swarmpy.ports import MeshPort, MeshTable, Return, SandboxTable
from tests.contracts.netlab import Lab, ip

OUTSIDE, FAR, ROUTER = "2001:db8::200", "2001:db8:f::2", "2001:db8::fe"
OLD = ("10.60.0.11", "10.60.0.12")
BACKENDS = ("fd60::11", "fd60::12")
PORT, SNAT, ONE, LOOP, NO_BACKENDS_PORT = 8080, 8081, 8082, 8083, 8084
"""Published ports: plain; with SNAT; bound to one address; bound to ::1; without an IPv6 backend."""
SECOND = "2001:db8::101"
LONG = "x" * 20_000


class Node:
    def __init__(self, lab: Lab, number: int) -> None:
        self.address, self.own, self.old = f"2001:db8::{number}", f"fd60::10{number}", f"10.60.0.10{number}"
        self.mac = f"02:42:0a:3c:00:{number:02x}"
        self.space, self.ingress = lab.space(f"n{number}"), lab.space(f"i{number}")
        lab.plug(self.space, "eth0", "under", f"10.99.0.{number}/24", f"{self.address}/64")
        lab.plug(self.ingress, "vx0", "over")
        self.name = lab.name(self.space)
        name = lab.name(self.ingress)
        ip(f"-n {name} link add br0 address {self.mac} mtu 1450 type bridge")
        ip(f"-n {name} address add {self.old}/24 dev br0")
        ip(f"-n {name} address add {self.own}/64 dev br0 nodad")
        ip(f"-n {name} link set br0 up")
        ip(f"-n {name} link set vx0 mtu 1450 master br0")
        self.mesh = NftMesh(lambda network_id: self.ingress, self.space)
        both = (*OLD, *BACKENDS)
        self.table = MeshTable(
            network_id="ingress", addresses=(self.old, self.own),
            ports=(
                MeshPort("tcp", PORT, 80, both), MeshPort("udp", PORT, 80, both), MeshPort("sctp", PORT, 80, both),
                MeshPort("tcp", SNAT, 80, both, snat=True), MeshPort("tcp", ONE, 80, both),
                MeshPort("tcp", LOOP, 80, both), MeshPort("tcp", NO_BACKENDS_PORT, 80, OLD),
            ),
            hosts=(*((protocol, PORT, "") for protocol in ("tcp", "udp", "sctp")), ("tcp", SNAT, ""),
                   ("tcp", NO_BACKENDS_PORT, ""), ("tcp", ONE, SECOND), ("tcp", LOOP, "::1")),
        )  # fmt: skip


@contextmanager
def build_lab() -> Iterator[Lab]:
    """Build the nodes, backends and clients."""
    made = Lab()
    try:
        for bridge in ("under", "over", "out", "beyond"):
            made.bridge(bridge)
        made.outside = made.space("outside")
        made.plug(made.outside, "eth0", "under", "10.99.0.200/24", f"{OUTSIDE}/64")
        made.nodes = [Node(made, number) for number in (1, 2, 3)]
        ip(f"-n {made.nodes[0].name} address add {SECOND}/64 dev eth0 nodad")
        router, made.far = made.space("router"), made.space("far")
        made.plug(router, "eth0", "under", f"{ROUTER}/64")
        made.plug(router, "eth1", "beyond", "2001:db8:f::1/64")
        made.plug(made.far, "eth0", "beyond", f"{FAR}/64")
        ip(f"-n {made.name(router)} link set eth1 mtu 1280")
        run_in(made, router, "sysctl -qw net.ipv6.conf.all.forwarding=1")
        ip(f"-n {made.name(made.far)} route add default via 2001:db8:f::1")
        for node in made.nodes:
            ip(f"-n {node.name} route add 2001:db8:f::/64 via {ROUTER}")
        made.backends = [_backend(made, number) for number in (1, 2)]
        ip(f"-n {made.name(made.backends[1])} address add fd18::3/64 dev eth1 nodad")
        ip(f"-n {made.name(made.backends[1])} route add default via fd18::1")
        yield made
    finally:
        made.close()


def _backend(lab: Lab, number: int) -> str:
    space, address = lab.space(f"b{number}"), BACKENDS[number - 1]
    lab.plug(space, "eth1", "out", f"172.18.0.{number + 1}/16")
    lab.plug(space, "ing0", "over", f"{OLD[number - 1]}/24", f"{address}/64")
    ip(f"-n {lab.name(space)} link set ing0 mtu 1450")
    ip(f"-n {lab.name(space)} route add default via 172.18.0.1")
    lab.server.listen(space, address, 80, family=socket.AF_INET6)
    lab.server.listen(space, OLD[number - 1], 80)
    lab.server.listen(space, LONG, 81, family=socket.AF_INET6)
    return space


def returns(lab: Lab, number: int) -> SandboxTable:
    ways = tuple(Return(number, node.mac, node.old, node.own) for number, node in enumerate(lab.nodes, 1))
    return SandboxTable((), OLD[number], ways, BACKENDS[number])


async def repair(lab: Lab) -> None:
    """Restore the desired state after a test."""
    for node in lab.nodes:
        await node.mesh.apply(node.table, None)
    for number, space in enumerate(lab.backends):
        await NftBalancer().apply(space, returns(lab, number), None)


def forwarding(lab: Lab, node: Node) -> str:
    return run_in_netns(node.space, read, "/proc/sys/net/ipv6/conf/all/forwarding")


def read(path: str) -> str:
    with open(path) as file:
        return file.read().strip()


def run_in(lab: Lab, space: str, command: str) -> str:
    return ip(f"netns exec {lab.name(space)} {command}")
