"""Deletes a sandbox's stale flows, and skips the search if it has never used the VIPs that changed.

A conntrack dump walks the table of all namespaces, which takes milliseconds however few flows there are. Most
containers use few of their network's services, so a rule adds the VIP of each new flow to a set. The
functions work in the calling thread's namespace, and raise NetworkError.
"""

from collections.abc import Collection, Mapping, Set
from ipaddress import ip_address

from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netlink import NetlinkError
from swarmpy.adapters.nftables import fingerprint, libnftables
from swarmpy.adapters.nftables.balancer_rules import TABLE, USED_SETS


def record_existing(vips: Set[str]) -> None:
    """Add the VIPs of the flows that are older than the ruleset. Call it before writing the fingerprint."""
    for vip in sorted(conntrack.flow_targets() & vips):
        name = "used6" if ":" in vip else "used4"
        libnftables.run(f"add element {TABLE} {name} {{ {vip} }}\n")


def delete_stale_flows(backends: Mapping[str, Collection[str]], known: Set[str]) -> None:
    """Delete the flows to these VIPs that go to none of their `backends`. All addresses are canonical.

    `known` has the VIPs that the ruleset had already. A flow to another one may have passed no rule.
    """
    if backends and (not backends.keys() <= known or _may_have_used(backends.keys())):
        conntrack.delete_flows(
            lambda flow: flow.target in backends and flow.backend not in backends[flow.target]
        )


def _may_have_used(vips: Set[str]) -> bool:
    try:
        keys = [key for name in USED_SETS for key in fingerprint.read_keys(TABLE.split()[1], name)]
    except NetlinkError:
        return True  # a ruleset of iptables, or one that an old release left, has no such set
    return any(str(ip_address(key)) in vips for key in keys)
