"""Finds the code that starts a process, which would inherit the daemon's CPU priority and OOM score."""

import ast
import re

from tests import syntax

STARTS = re.compile(
    r".*subprocess_(exec|shell)|subprocess\.(run|Popen|call|check_\w+|get\w*output)"
    r"|os\.(fork\w*|system|popen|(posix_)?spawn\w*)|pty\.(fork|spawn)|multiprocessing\..*|.*ProcessPoolExecutor"
)
OUTSIDE_THE_DAEMON = {"cli", "client", "host", "lab"}
OWN_STARTS = {
    "adapters/linux/children.py",
    # They run the node, and keep the daemon's protection.
    "dns_standby.py",
    "features/addresses/adapter/vrrp/process.py",
    "features/routes/adapter/proxy/process.py",
    "features/wireguard/adapter/userspace.py",
    # Short commands that configure or query the host, such as iptables and modprobe.
    "adapters/ipvs/fwmark_iptables.py",
    "adapters/ipvs/kernel.py",
    "adapters/nftables/engine_rules.py",
    "adapters/nftables/veth.py",
    "daemon.py",
    "features/snapshots/adapter/restic/commands.py",
    "features/wireguard/adapter/firewall.py",
    # These modules run in a child, whose priority they pass on.
    "features/git/adapter/jail.py",
    "features/git/adapter/remote.py",
    "features/snapshots/adapter/restic/extras.py",
}


def starts_processes(source: str) -> bool:
    """Return whether a module names a function that starts a process."""
    names = []
    for node in syntax.nodes(source):
        if isinstance(node, ast.Attribute):
            names.append(f"{getattr(node.value, 'id', '')}.{node.attr}")
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return any(map(STARTS.fullmatch, set(names)))
