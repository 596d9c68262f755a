"""NAT routers. A node behind one has a private address, and its router has the node's lab address.

The router is a lab node of its own, with a bridge on the private side. It takes the node's port on the
switch, so partitions and packet loss apply as they do without it. It does not translate IPv6, and does not
forward from the private side to its own public address (hairpinning).
"""

from swarmpy.lab import network
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import SPARE_HOSTS, SWITCH, Lab, Node, locked
from swarmpy.lab.processes import Process, run

# Unsolicited packets are dropped before conntrack confirms them. An entry for one would occupy the port that
# the node's own packets are about to use, and hole punching would fail.
_RULES = """\
table ip nat {{
  chain prerouting {{ type nat hook prerouting priority dstnat; {inbound}
  }}
  chain postrouting {{ type nat hook postrouting priority srcnat; oifname "eth0" masquerade {flags}; }}
  chain input {{ type filter hook input priority filter; iifname "eth0" drop; ip daddr != {gateway} drop; }}
  chain forward {{ type filter hook forward priority filter; iifname "eth0" ct status ! snat,dnat drop; }}
}}
"""


def create_router(lab: Lab, node: Node, router: Process, switch: Process) -> None:
    """Connect the router of `node` to the switch, and make it translate addresses."""
    network.attach_node(lab, node, router, switch)
    network.ip(
        router,
        "link add br0 type bridge",
        f"addr add {node.private_gateway}/24 dev br0",
        "link set br0 up",
    )
    network.run_in_netns(router, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    rules = _RULES.format(
        inbound=f'iifname "eth0" dnat to {node.local_address}' if node.nat == "1:1" else "",
        flags="fully-random" if node.nat == "random" else "",
        gateway=node.private_gateway,
    )
    run(["nsenter", "-t", str(router.pid), "-n", "nft", "-f", "-"], text=rules)


def attach_node(node: Node, init: Process, router: Process) -> None:
    """Connect the node to its router, replacing any veth from a previous boot."""
    network.remove_veth(node, router)
    network.ip(
        router,
        f"link add {node.name} type veth peer name eth0 address {node.mac} netns {init.pid}",
        f"link set {node.name} master br0 up",
    )
    network.ip(
        init,
        "link set lo up",
        f"addr add {node.local_address}/24 dev eth0",
        "link set eth0 up",
        f"route add default via {node.private_gateway}",
    )


def public_address(lab: Lab, node: Node) -> str:
    """Return the address at which other nodes see `node` now."""
    path = lab.node_dir(node) / "public-address"
    return path.read_text() if path.exists() else node.address


def change_address(lab: Lab, node: Node, router: Process) -> str:
    """Give the router of `node` another public address and return it. The router forgets all connections."""
    with locked(lab.folder / "lab.json"):
        taken = {public_address(lab, other) for other in lab.members}
        spare = (f"10.99.{lab.subnet}.{host}" for host in SPARE_HOSTS)
        address = next((one for one in spare if one not in taken), None)
        if address is None:
            raise LabError(f"all {len(SPARE_HOSTS)} spare addresses of lab {lab.name} are in use")
        network.ip(
            router,
            f"addr del {public_address(lab, node)}/24 dev eth0",
            f"addr add {address}/24 dev eth0",
            f"route replace default via {lab.node(SWITCH).address}",
        )
        (lab.node_dir(node) / "public-address").write_text(address)
    return address
