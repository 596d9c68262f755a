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
    """Add to the sets of used VIPs those `vips` that have flows from before the ruleset was loaded.

    Call this before writing the ruleset's fingerprint.
    """
    for vip in sorted(conntrack.flow_targets() & vips):
        name = "used6" if ":" in vip else "used4"
        libnftables.run(f"add element {TABLE} {name} {{ {vip} }}\n")


def delete_stale_flows(backends: Mapping[str, Collection[str]], known: Set[str]) -> None:
    """Delete each flow to a VIP in `backends` that goes to none of that VIP's backends.

    `known` has the VIPs that were in the ruleset before this update. A flow to any other VIP may not have
    been recorded in the sets of used VIPs, so the search is never skipped for such a VIP. All addresses must
    be in canonical form.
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
