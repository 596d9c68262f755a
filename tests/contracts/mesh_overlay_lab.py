"""Nodes in network namespaces whose routing mesh runs on the real overlay."""

import socket
from pathlib import Path

from swarmpy.adapters.nftables import NftBalancer, NftMesh
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.ports import Link, MeshPort, MeshTable, Neighbor, Return, SandboxTable, VethPort
from tests.contracts.netlab import Lab, ip

NETWORK = "ingress-over-vxlan"
OUTSIDE, BACKEND, MAC, MTU = "10.99.0.200", "10.60.0.11", "02:00:00:00:01:11", 1450
OUTSIDE6, BACKEND6 = "2001:db8::200", "fd60::11"


class Node:
    def __init__(self, lab: Lab, number: int, folder: Path) -> None:
        folder.mkdir()
        self.directory = folder
        self.address, self.own, self.mac = (
            f"10.99.0.{number}",
            f"10.60.0.10{number}",
            f"02:00:00:00:00:0{number}",
        )
        self.address6, self.own6 = f"2001:db8::{number}", f"fd60::10{number}"
        self.space = lab.space(f"n{number}")
        lab.plug(self.space, "eth0", "under", f"{self.address}/24", f"{self.address6}/64")
        self.overlay = KernelOverlay(str(folder), self.space)
        self.mesh = NftMesh(self.overlay.namespace, self.space)
        gateways = (f"{self.own}/24", f"{self.own6}/64")
        self.link = Link(NETWORK, 5000, MTU, self.address, 4789, gateways, self.mac)
        self.table = MeshTable(
            network_id=NETWORK, addresses=(self.own, self.own6),
            ports=tuple(MeshPort(item, 8080, 80, (BACKEND, BACKEND6)) for item in ("tcp", "udp")),
            hosts=(("tcp", 8080, ""), ("udp", 8080, "")),
        )  # fmt: skip

    @property
    def station(self) -> Neighbor:
        return Neighbor(self.mac, self.address, (self.own, self.own6))


async def set_up(lab: Lab) -> str:
    """Set up the links, neighbour entries and backend. Return the backend's namespace."""
    first, second = lab.nodes
    for node in lab.nodes:
        await node.overlay.ensure(node.link)
    backend = Neighbor(MAC, second.address, (BACKEND, BACKEND6))
    await first.overlay.update_neighbors(NETWORK, [second.station, backend], [])
    await second.overlay.update_neighbors(NETWORK, [first.station], [])
    end = await second.overlay.add_veth(VethPort("endpoint", NETWORK, MAC, MTU))
    space = lab.space("backend")
    lab.bridge("out")
    lab.plug(space, "eth1", "out", "172.18.0.2/16")
    name, home = lab.name(space), lab.name(second.space)
    ip(f"-n {name} route add default via 172.18.0.1")
    ip(f"-n {home} link set {end} netns {name} name ing0")
    ip(f"-n {name} address add {BACKEND}/24 dev ing0")
    ip(f"-n {name} address add {BACKEND6}/64 dev ing0 nodad")
    ip(f"-n {name} link set ing0 up")
    for family in (socket.AF_INET, socket.AF_INET6):
        lab.server.listen(space, "backend", 80, family=family)
    returns = tuple(Return(number, node.mac, node.own, node.own6) for number, node in enumerate(lab.nodes, 1))
    await NftBalancer().apply(space, SandboxTable((), BACKEND, returns, BACKEND6), None)
    return space
