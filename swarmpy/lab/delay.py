"""Delay on a node's link, with VDE's wirefilter, which needs no netem in the kernel.

In the switch, the node's port moves to a bridge of its own. wirefilter copies frames between a TAP device on
that bridge and one on the main bridge. It runs in user space and carries some tens of Mbit/s.
"""

import os
import signal
from pathlib import Path

from swarmpy.lab import network, nodes
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import SWITCH, Lab, Node
from swarmpy.lab.processes import Process, log_tail, wait_until

MAX_MILLISECONDS = 10_000
_SUPERVISOR = """trap 'kill -KILL -$!' TERM; "$@" & wait"""
"""dpipe makes a process group for the pipeline, which it cannot do as the leader of a session."""


def add(lab: Lab, node: Node, switch: Process, milliseconds: float, loss_percent: float) -> None:
    """Delay each frame to or from the node, and drop some. Replaces an earlier delay."""
    remove(lab, node, switch)
    bridge, inner, outer = network.delay_links(node.name)
    network.ip(
        switch,
        f"link add {bridge} type bridge mcast_snooping 0",
        f"link set {bridge} up",
        f"tuntap add {inner} mode tap",
        f"link set {inner} master {bridge} up",
        f"tuntap add {outer} mode tap",
        f"link set {outer} master br0 up",
    )
    command = ["sh", "-c", _SUPERVISOR, "sh"]
    command += ["dpipe", "vde_plug", f"tap://{inner}", "=", "wirefilter", "-d", f"{milliseconds:g}"]
    command += ["-l", f"{loss_percent:g}", "=", "vde_plug", f"tap://{outer}"]
    links = Path(f"/proc/{switch.pid}/root/sys/class/net")
    try:
        nodes.start_program(lab, lab.node(SWITCH), _component(node), command, None)
        wait_until(
            lambda: all((links / tap / "carrier").read_text() == "1\n" for tap in (inner, outer)),
            10,
            "wirefilter did not start",
        )
    except LabError as error:
        remove(lab, node, switch)
        log = nodes.log_path(lab, lab.node(SWITCH), _component(node))
        raise LabError(f"{error}; last log lines: {log_tail(log)}") from None
    network.ip(switch, f"link set {node.name} master {bridge}", force=True)  # a killed node has no port


def remove(lab: Lab, node: Node, switch: Process) -> None:
    """Connect the node's port to the main bridge again, if it is delayed."""
    if not network.is_delayed(node, switch):
        return
    if (shell := nodes.find_program(lab, lab.node(SWITCH), _component(node))) is not None:
        os.kill(shell.pid, signal.SIGTERM)
        wait_until(lambda: not shell.is_alive(), 10, "wirefilter did not stop")
    deletions = [f"link del {link}" for link in network.delay_links(node.name)]
    network.ip(switch, f"link set {node.name} master br0", *deletions, force=True)


def _component(node: Node) -> str:
    return f"delay-{node.name}"
