"""What IPVS leaves in a namespace in which another balancer has taken over.

What belongs here: taking it away without ending an open connection. What does not: when
(adapters/balancer_fallback.py), and the rules by which nftables marked packets: they are in the table that the other
balancer replaces.

IPVS finds packets of open connections by their addresses, without a mark, so those go on until they end:
their servers drain, as those of a service that is removed do.
"""

from __future__ import annotations

from collections.abc import Collection

from swarmpy.adapters.ipvs import diff, kernel
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.linux import conntrack


def drain_ipvs(vips: Collection[str] = (), *, graceful: bool = True) -> bool:
    """Take away what is ours of IPVS in the thread's namespace; whether something is left, because
    connections are open (not `patient`: they end). `vips` are the virtual addresses of the other balancer:
    datagrams that went to them by IPVS go by that one from now on. Raises FabricError."""
    if not kernel.is_loaded():
        return False
    services = kernel.list_services()
    if not services and not kernel.has_any_routing():
        return False
    if (
        not graceful
        or kernel.has_any_routing()
        or any(diff.accepts_connections(service) for service in services.values())
    ):
        IptablesMarker().clear("")
        kernel.execute(diff.plan_commands(services, {}, {}, ""))
        migrated = {diff.normalize_address(vip) for vip in vips}
        conntrack.delete_flows(lambda flow: flow.target in migrated)
        kernel.clear_routing()  # comes last: as long as one is there, all of this is done again
        services = kernel.list_services()
    if graceful:
        kernel.execute(diff.remove_drained(services, ()))
    else:
        kernel.execute(diff.Command(diff.CommandType.REMOVE_SERVICE, mark) for mark in services)
    return bool(kernel.list_services())
