"""Nodes, backends and clients in network namespaces, for the routing mesh over IPv4."""

from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.adapters.nftables import NftBalancer, NftMesh
from swarmpy.ports import MeshPort, MeshTable, Return, SandboxTable
from tests.contracts.netlab import Lab, ip

OUTSIDE = "10.99.0.200"
BACKENDS = ("10.60.0.11", "10.60.0.12")
PORT, SNAT, ONE, NO_BACKENDS_PORT = 8080, 8081, 8082, 8083
"""Published ports: plain; with SNAT; bound to one address; without backends."""
SECOND = "10.99.0.101"
"""Another address of the first node."""


class Node:
    def __init__(self, lab: Lab, number: int) -> None:
        self.address, self.own = f"10.99.0.{number}", f"10.60.0.10{number}"
        self.mac = f"02:42:0a:3c:00:{number:02x}"
        self.space, self.ingress = lab.space(f"n{number}"), lab.space(f"i{number}")
        lab.plug(self.space, "eth0", "under", f"{self.address}/24")
        lab.plug(self.ingress, "vx0", "over")
        name = lab.name(self.ingress)
        ip(f"-n {name} link add br0 address {self.mac} type bridge")
        ip(f"-n {name} address add {self.own}/24 dev br0")
        ip(f"-n {name} link set br0 up")
        ip(f"-n {name} link set vx0 master br0")
        self.mesh = NftMesh(lambda network_id: self.ingress, self.space)
        self.table = MeshTable(
            network_id="ingress", addresses=(self.own,),
            ports=(
                MeshPort("tcp", PORT, 80, BACKENDS), MeshPort("udp", PORT, 80, BACKENDS),
                MeshPort("tcp", SNAT, 80, BACKENDS, snat=True), MeshPort("tcp", ONE, 80, BACKENDS),
                MeshPort("tcp", NO_BACKENDS_PORT, 80, ()), MeshPort("sctp", PORT, 80, BACKENDS),
            ),
            hosts=(("tcp", PORT, ""), ("udp", PORT, ""), ("tcp", SNAT, ""), ("tcp", NO_BACKENDS_PORT, ""), ("sctp", PORT, ""),
                   ("tcp", ONE, SECOND)),
        )  # fmt: skip


@contextmanager
def build_lab() -> Iterator[Lab]:
    """Build the nodes, backends and clients."""
    made = Lab()
    try:
        for bridge in ("under", "over", "out"):
            made.bridge(bridge)
        made.outside = made.space("outside")
        made.plug(made.outside, "eth0", "under", f"{OUTSIDE}/24")
        made.nodes = [Node(made, number) for number in (1, 2, 3)]
        ip(f"-n {made.name(made.nodes[0].space)} address add {SECOND}/24 dev eth0")
        made.backends = []
        for number, address in enumerate(BACKENDS, 1):
            space = made.space(f"b{number}")
            made.plug(space, "eth1", "out", f"172.18.0.{number + 1}/16")
            made.plug(space, "ing0", "over", f"{address}/24")
            ip(f"-n {made.name(space)} route add default via 172.18.0.1")
            made.server.listen(space, address, 80)
            made.backends.append(space)
        yield made
    finally:
        made.close()


def returns(lab: Lab, address: str) -> SandboxTable:
    return SandboxTable(
        ingress_address=address,
        returns=tuple(Return(number, node.mac, node.own) for number, node in enumerate(lab.nodes, 1)),
    )


async def repair(lab: Lab) -> None:
    """Restore the desired state after a test."""
    balancer = NftBalancer()
    for node in lab.nodes:
        await node.mesh.apply(node.table, None)
    for space, address in zip(lab.backends, BACKENDS, strict=True):
        await balancer.apply(space, returns(lab, address), None)
