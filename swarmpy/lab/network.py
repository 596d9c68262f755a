"""The lab's network: one switch, a cable per node, and cables that can be cut.

What belongs here: links, addresses and cuts of the underlay. What does not: anything swarmpy programs.

The switch is a namespace with a bridge; each node's eth0 is the far end of a port named like the node.
Cuts are drop rules between ports, in the switch: no node can undo or even see them, they outlive a node's
restart, and they stop everything, ARP included. Cables that lose frames at random are made the same way.
Nothing is added to this machine's own network, but for the host's cable (`host_link`), which is made only on
request.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from swarmpy.lab.layout import SWITCH, Lab, Node, locked
from swarmpy.lab.processes import Process, run

BlockedPath = tuple[str, str]
"""Frames from the first node's port to the second's are dropped."""


def create_switch(init: Process, gateway: Node) -> None:
    """Make the bridge. It is everybody's default route and answers at once that nothing is out there."""
    _ip(
        init,
        "link set lo up",
        "link add br0 type bridge",
        f"addr add {gateway.address}/24 dev br0",
        "link set br0 up",
        "route add unreachable default",
    )
    _run_in_netns(init, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    if has_ipv6():
        _ip(init, f"addr add {gateway.address6}/64 dev br0 nodad", "route add unreachable ::/0")
        _run_in_netns(init, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")


def has_ipv6() -> bool:
    """Whether this machine's kernel has IPv6: a lab does without it where not."""
    return Path("/proc/sys/net/ipv6").exists()


def attach_node(lab: Lab, node: Node, init: Process, switch: Process) -> None:
    """Lay the node's cable and give it its address. A cable of the node's former life is replaced."""
    remove_veth(node, switch)
    peer = f"peer name eth0 address {node.mac} netns {init.pid}"
    _ip(
        switch,
        f"link add {node.name} type veth {peer}",
        f"link set {node.name} master br0 up",
    )
    _ip(
        init,
        "link set lo up",
        f"addr add {node.address}/24 dev eth0",
        "link set eth0 up",
        f"route add default via {lab.node(SWITCH).address}",
    )
    if has_ipv6():
        _ip(
            init,
            f"addr add {node.address6}/64 dev eth0 nodad",
            f"route add default via {lab.node(SWITCH).address6}",
        )


def detach_node(node: Node, switch: Process) -> None:
    """Take the node's cable out of the switch: nothing it still sends arrives, not even a goodbye."""
    _ip(switch, f"link set {node.name} nomaster", force=True)


def remove_veth(node: Node, switch: Process) -> None:
    """Remove what is left of a dead node's cable; the kernel does so by itself, but not at once."""
    _ip(switch, f"link del {node.name}", force=True)


def create_host_link(lab: Lab, switch: Process) -> str:
    """A cable from this machine itself to the switch; returns the name of its end here."""
    name = f"lab{lab.subnet}"
    _ip(switch, f"link add host type veth peer name {name} netns 1", "link set host master br0 up")
    run(["ip", "addr", "add", f"10.99.{lab.subnet}.253/24", "dev", name])
    run(["ip", "link", "set", name, "up"])
    return name


def blocked_paths(lab: Lab) -> list[BlockedPath]:
    """What is cut now."""
    path = lab.folder / "cuts.json"
    return [(a, b) for a, b in json.loads(path.read_text())] if path.exists() else []


def partition(
    lab: Lab, switch: Process, nodes: Sequence[str], others: Sequence[str], *, one_way: bool
) -> list[BlockedPath]:
    """Cut `nodes` off from `others`; with one_way only what `nodes` send is lost. Returns all cuts."""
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
    """Per cent of the frames that are lost now in each direction of a node's cable, by the node's name."""
    path = lab.folder / "losses.json"
    return dict(json.loads(path.read_text())) if path.exists() else {}


def set_packet_loss(lab: Lab, switch: Process, nodes: Sequence[str], percent: float) -> None:
    """From now on lose so many of the frames to and from `nodes`, each by chance of its own."""
    with locked(lab.folder / "lab.json"):
        _apply_faults(lab, switch, blocked_paths(lab), loss_rates(lab) | dict.fromkeys(nodes, percent))


def heal(lab: Lab, switch: Process) -> None:
    """Undo all cuts and losses."""
    with locked(lab.folder / "lab.json"):
        _apply_faults(lab, switch, [], {})


def _apply_faults(
    lab: Lab, switch: Process, blocked: Sequence[BlockedPath], loss_percent: Mapping[str, float]
) -> None:
    rules = [f'iifname "{source}" oifname "{target}" drop' for source, target in blocked]
    for node, percent in loss_percent.items():
        random_drop = f"numgen random mod 1000 < {round(10 * percent)} drop"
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


def _ip(init: Process, *lines: str, force: bool = False) -> None:
    flags = ["-force"] if force else []
    command = ["nsenter", "-t", str(init.pid), "-n", "ip", *flags, "-batch", "-"]
    if force:
        command = ["sh", "-c", '"$@" 2>/dev/null || true', "sh", *command]
    run(command, text="\n".join(lines) + "\n")


def _run_in_netns(init: Process, *command: str) -> None:
    run(["nsenter", "-t", str(init.pid), "-n", "-m", *command])
