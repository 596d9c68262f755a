"""Renders keepalived's configuration for one floating address. Pure."""

import ipaddress
from pathlib import Path

from swarmpy.features.addresses.plan.election import LEASE_PENALTY
from swarmpy.features.addresses.port.vrrp import Link
from swarmpy.model.network.floating import Assignment

MAIN_FILE = "keepalived.conf"
PRIORITY_FILE = "priority"
"""keepalived watches it, and adds its number to BASE_PRIORITY."""
BASE_PRIORITY = 1
LEASE_FILE = "lease"
"""Has the uptime, in seconds, until which the daemon vouches for the priority."""
SCRIPT_FILE = "check-lease"
SCRIPT = 'read -r until <"$1" && read -r now _ </proc/uptime && [ "${now%.*}" -lt "$until" ]\n'

# Two standbys can take over in the same instant. With higher_prio_send_advert, the one that yields makes the
# other announce the address again, so that the neighbours hear from the winner last.
_TEMPLATE = """\
global_defs {{
    router_id swarmpy
    vrrp_version 3
    script_user root
    enable_script_security
    max_auto_priority -1
}}
track_file health {{
    file "{directory}/{priority_file}"
    weight 1
}}
vrrp_script daemon {{
    script "{shell} {directory}/{script_file} {directory}/{lease_file}"
    interval 3
    fall 2
    weight -{penalty}
}}
vrrp_instance swarmpy {{
    state BACKUP
    interface {interface}
    virtual_router_id {router_id:d}
    priority {base_priority}
    advert_int 1
    higher_prio_send_advert true
    garp_master_delay 1
    garp_lower_prio_delay 1
    garp_master_refresh {refresh_seconds}
    unicast_src_ip {source}
    check_unicast_src
    unicast_peer {{
{peers}
    }}
    virtual_ipaddress {{
        {address}
    }}
    track_file {{
        health
    }}
    track_script {{
        daemon
    }}
}}
"""


def render(assignment: Assignment, link: Link, directory: Path, shell: Path, *, insists: bool) -> str:
    """Return the main file.

    Without a peer, keepalived would use multicast and could disturb the network's routers. A lone member
    therefore advertises to the floating address, which is itself.
    """
    peers = [peer for peer in assignment.peers if peer != link.source] or [assignment.address]
    return _TEMPLATE.format(
        directory=directory,
        shell=shell,
        priority_file=PRIORITY_FILE,
        script_file=SCRIPT_FILE,
        lease_file=LEASE_FILE,
        penalty=LEASE_PENALTY,
        base_priority=BASE_PRIORITY,
        refresh_seconds=1 if insists else 0,
        interface=link.interface,
        source=link.source,
        router_id=assignment.router_id,
        peers="\n".join(f"        {ipaddress.ip_address(peer)}" for peer in peers),
        address=ipaddress.ip_network(assignment.address),
    )
