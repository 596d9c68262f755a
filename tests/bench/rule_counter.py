"""Counts the netfilter rules that packets pass on a lab's nodes, with a temporary counter before each rule.

It sees iptables rules too, as long as the Engines use iptables-nft.
"""

import re
from collections.abc import Callable
from pathlib import Path

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.lab import nodes
from swarmpy.lab.layout import Lab

_GET_RULE = 10 << 8 | 7
_FAMILIES = {1: "inet", 2: "ip"}
_COUNTER = "rules_passed"
Rules = set[tuple[str, str]]
"""Each rule's table, and its chain and handle, as nft names them."""


def count_rules(lab: Lab, send: Callable[[], object]) -> int:
    """Return how often a rule is evaluated during `send`. Stop swarmpy's daemons first: they would repair this."""
    original = {path: run_in_netns(path, _add_counters) for path in _namespaces(lab)}
    before = sum(run_in_netns(path, _read_counters) for path in original)
    send()
    after = sum(run_in_netns(path, _read_counters) for path in original)
    for path, rules in original.items():
        run_in_netns(path, _remove_counters, rules)
    return after - before


def _namespaces(lab: Lab) -> list[str]:
    """Return one path for each network namespace of the nodes, their networks and their containers."""
    found = {}
    for node in lab.members:
        init = Path(f"/proc/{nodes.require_running(lab, node).pid}")
        for path in (init / "ns/net", *init.glob("root/run/netns/*"), *init.glob("root/run/docker/netns/*")):
            if path.stat().st_dev == (init / "ns/net").stat().st_dev:  # the Engine leaves unmounted files
                found[path.stat().st_ino] = str(path)
    return list(found.values())


def _rules() -> Rules:
    with netlink.Netlink(netlink.NETFILTER) as nl:
        replies = nl.dump(_GET_RULE, bytes(4))
    found = set()
    for reply in replies:
        if reply[0] in _FAMILIES:
            attributes = netlink.attributes(reply[4:])
            table, chain = (netlink.read_string(attributes[kind]) for kind in (1, 2))
            found.add((f"{_FAMILIES[reply[0]]} {table}", f"{chain} handle {int.from_bytes(attributes[3])}"))
    return found


def _add_counters() -> Rules:
    rules = _rules()
    lines = [f"add counter {table} {_COUNTER}" for table in dict(rules)]
    lines += [f"insert rule {table} {place} counter name {_COUNTER}" for table, place in rules]
    libnftables.run("\n".join([*lines, ""]))
    return rules


def _read_counters() -> int:
    return sum(map(int, re.findall(rf"{_COUNTER} {{\s+packets (\d+)", libnftables.run("list counters\n"))))


def _remove_counters(original: Rules) -> None:
    lines = [f"delete rule {table} {place}" for table, place in _rules() - original]
    lines += [f"delete counter {table} {_COUNTER}" for table in dict(original)]
    libnftables.run("\n".join([*lines, ""]))
