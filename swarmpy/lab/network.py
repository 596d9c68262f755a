"""The lab's underlay network, with partitions and packet loss.

The switch is a namespace with a bridge. Each node's eth0 is the veth peer of a bridge port named after the
node. Partitions and packet loss are nftables drop rules in the switch, so nodes cannot see or undo them, they
survive node restarts, and they apply to all frames, including ARP. The host's network is unchanged except for
the optional host link.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from swarmpy.lab.layout import SWITCH, Lab, Node, locked
from swarmpy.lab.processes import Process, run

BlockedPath = tuple[str, str]
"""(source, target): frames from the source node's port to the target's are dropped."""


def create_switch(init: Process, gateway: Node) -> None:
    """Create the bridge. As the default gateway, it rejects external destinations as unreachable."""
    ip(
        init,
        "link set lo up",
        "link add br0 type bridge",
        f"addr add {gateway.address}/24 dev br0",
        "link set br0 up",
        "route add unreachable default",
    )
    run_in_netns(init, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    if has_ipv6():
        ip(init, f"addr add {gateway.address6}/64 dev br0 nodad", "route add unreachable ::/0")
        run_in_netns(init, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")


def has_ipv6() -> bool:
    """Return whether the host kernel has IPv6. Without it, the lab is IPv4-only."""
    return Path("/proc/sys/net/ipv6").exists()


def attach_node(lab: Lab, node: Node, init: Process, switch: Process) -> None:
    """Connect the node to the switch and assign its addresses, replacing any veth from a previous boot."""
    remove_veth(node, switch)
    peer = f"peer name eth0 address {node.mac} netns {init.pid}"
    bridge = delay_links(node.name)[0] if is_delayed(node, switch) else "br0"
    ip(
        switch,
        f"link add {node.name} type veth {peer}",
        f"link set {node.name} master {bridge} up",
    )
    ip(
        init,
        "link set lo up",
        f"addr add {node.address}/24 dev eth0",
        "link set eth0 up",
        f"route add default via {lab.node(SWITCH).address}",
    )
    if has_ipv6():
        ip(
            init,
            f"addr add {node.address6}/64 dev eth0 nodad",
            f"route add default via {lab.node(SWITCH).address6}",
        )


def delay_links(port: str) -> tuple[str, str, str]:
    """Return the names of a delayed port's own bridge, the TAP device on it, and the one on br0."""
    return f"{port}-br", f"{port}-in", f"{port}-out"


def is_delayed(node: Node, switch: Process) -> bool:
    """Return whether the node's frames pass through wirefilter."""
    return Path(f"/proc/{switch.pid}/root/sys/class/net", delay_links(node.name)[0]).exists()


def detach_node(node: Node, switch: Process) -> None:
    """Detach the node's veth from the bridge, so that not even a FIN or RST gets out."""
    ip(switch, f"link set {node.name} nomaster", force=True)


def remove_veth(node: Node, switch: Process) -> None:
    """Delete a dead node's veth. The kernel does so too, but asynchronously."""
    ip(switch, f"link del {node.name}", force=True)


def create_host_link(lab: Lab, switch: Process) -> str:
    """Connect the host to the switch with a veth pair and return the host-side interface name."""
    name = f"lab{lab.subnet}"
    ip(switch, f"link add host type veth peer name {name} netns 1", "link set host master br0 up")
    run(["ip", "addr", "add", f"10.99.{lab.subnet}.253/24", "dev", name])
    run(["ip", "link", "set", name, "up"])
    return name


def blocked_paths(lab: Lab) -> list[BlockedPath]:
    """Return the currently blocked paths."""
    path = lab.folder / "cuts.json"
    return [(a, b) for a, b in json.loads(path.read_text())] if path.exists() else []


def partition(
    lab: Lab, switch: Process, nodes: Sequence[str], others: Sequence[str], *, one_way: bool
) -> list[BlockedPath]:
    """Partition `nodes` from `others` and return all blocked paths. `one_way` drops only frames from
    `nodes`.
    """
    with locked(lab.folder / "lab.json"):
        blocked = set(blocked_paths(lab))
        for source in nodes:
            for target in others:
                blocked.add((source, target))
                if not one_way:
                    blocked.add((target, source))
        _apply_faults(lab, switch, sorted(blocked), loss_rates(lab))
    return blocked_paths(lab)


def loss_rates(lab: Lab) -> dict[str, float]:
    """Return the current frame loss in percent per direction, by node name."""
    path = lab.folder / "losses.json"
    return dict(json.loads(path.read_text())) if path.exists() else {}


def set_packet_loss(lab: Lab, switch: Process, nodes: Sequence[str], percent: float) -> None:
    """Drop each frame to or from `nodes` independently with probability `percent`."""
    with locked(lab.folder / "lab.json"):
        _apply_faults(lab, switch, blocked_paths(lab), loss_rates(lab) | dict.fromkeys(nodes, percent))


def heal(lab: Lab, switch: Process) -> None:
    """Remove all partitions and packet loss."""
    with locked(lab.folder / "lab.json"):
        _apply_faults(lab, switch, [], {})


def _apply_faults(
    lab: Lab, switch: Process, blocked: Sequence[BlockedPath], loss_percent: Mapping[str, float]
) -> None:
    def ports(node: str) -> str:
        return f'{{ "{node}", "{delay_links(node)[2]}" }}'

    rules = [f"iifname {ports(source)} oifname {ports(target)} drop" for source, target in blocked]
    for node, percent in loss_percent.items():
        random_drop = f"numgen random mod 1000 < {round(10 * percent)} drop"
        if round(10 * percent) >= 1000:  # nft refuses a bound that the number cannot reach
            random_drop = "drop"
        rules += [f'{side} "{node}" {random_drop}' for side in ("iifname", "oifname")]
    lines = "\n".join(rules)
    table = (
        "table bridge lab\ndelete table bridge lab\ntable bridge lab {\nchain cuts {\n"
        f"type filter hook forward priority 0;\n{lines}\n}}\n}}\n"
    )
    run(["nsenter", "-t", str(switch.pid), "-n", "nft", "-f", "-"], text=table)
    _save_json(lab.folder / "cuts.json", list(blocked))
    _save_json(lab.folder / "losses.json", dict(loss_percent))


def _save_json(path: Path, data: object) -> None:
    temp_path = path.with_suffix(".new")
    temp_path.write_text(json.dumps(data))
    temp_path.rename(path)


def ip(init: Process, *lines: str, force: bool = False) -> None:
    """Run `ip` commands in the network namespace of `init`. `force` ignores their errors."""
    flags = ["-force"] if force else []
    command = ["nsenter", "-t", str(init.pid), "-n", "ip", *flags, "-batch", "-"]
    if force:
        command = ["sh", "-c", '"$@" 2>/dev/null || true', "sh", *command]
    run(command, text="\n".join(lines) + "\n")


def run_in_netns(init: Process, *command: str) -> None:
    """Run a command in the network and mount namespaces of `init`."""
    run(["nsenter", "-t", str(init.pid), "-n", "-m", *command])
