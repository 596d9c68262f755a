"""Renders the nftables rules that keep TCP connections open when a drain moves a floating address. Pure.

A connection through the routing mesh depends on its conntrack entry, and not on the host having the address.
The drained node therefore goes on serving it, if the new holder passes on the client's packets.
"""

import ipaddress

from swarmpy.features.addresses.port.vrrp import Link

# Conntrack takes an ACK of an unknown connection as new, and a FIN or RST as invalid. Other invalid packets
# may belong to a connection that it knows.
_UNKNOWN_ACK = "tcp flags & syn == 0 ct state new"
_UNKNOWN_CLOSE = "tcp flags & (fin | rst) != 0 ct state invalid"


def render(address: str, link: Link, drained_holder: str) -> str:
    """Return commands that replace the address's table. `drained_holder` is a source address on the link."""
    if drained_holder == link.source:
        # Nobody knows this connection. Its client would otherwise wait for a timeout.
        rules = [f"{_UNKNOWN_ACK} fib daddr type != local reject with tcp reset"]
    else:
        gateway = ipaddress.ip_address(drained_holder)
        relay = f'fib daddr type local dup to {gateway} device "{link.interface}" drop'
        rules = [f"{_UNKNOWN_ACK} {relay}", f"{_UNKNOWN_CLOSE} {relay}"]
    table = _table(address)
    arrives = f'iifname "{link.interface}" {_family(address)} daddr {address}'
    lines = [
        render_removal(address),
        f"add table {table}",
        f"add chain {table} relay {{ type filter hook prerouting priority -150; }}",  # before the mesh's DNAT
        *(f"add rule {table} relay {arrives} {rule}" for rule in rules),
    ]
    return "\n".join(lines)


def render_removal(address: str) -> str:
    """Return commands that remove the address's table, whether it exists or not."""
    return f"add table {_table(address)}\ndelete table {_table(address)}"


def _table(address: str) -> str:
    return f"{_family(address)} swarmpy_address_{ipaddress.ip_address(address).packed.hex()}"


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"
