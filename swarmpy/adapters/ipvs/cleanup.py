"""Cleanup of IPVS state in a namespace after a switch to the nftables balancer.

IPVS matches packets of open connections by address, without a mark, so those connections continue. Their
servers drain like those of a removed service. The nftables marking rules need no cleanup, because the new
balancer replaces their table.
"""

from collections.abc import Collection

from swarmpy.adapters.ipvs import diff, kernel
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.linux import conntrack


def drain_ipvs(vips: Collection[str] = (), *, graceful: bool = True) -> bool:
    """Remove our IPVS state from the thread's namespace. Return whether any is still draining.

    Without `graceful`, open connections are dropped. `vips` are the new balancer's VIPs: UDP flows to them
    move to that balancer. Raises NetworkError.
    """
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
        kernel.clear_routing()  # last: while any routing remains, the next call repeats these steps
        services = kernel.list_services()
    if graceful:
        kernel.execute(diff.remove_drained(services, ()))
    else:
        kernel.execute(diff.Command(diff.CommandType.REMOVE_SERVICE, mark) for mark in services)
    return bool(kernel.list_services())
