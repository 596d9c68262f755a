"""The nftables table that opens each copy's port to its peer alone. All calls block.

- `arriving`: only the peer's address reaches the port.
- `reverse_path`: that address must arrive on the link that routes back to it, so containers cannot forge it.
- `crossing`: this node's containers cannot reach the peer's port, masqueraded as this node.
"""

from collections.abc import Collection
from ipaddress import ip_address

from swarmpy.adapters.nftables import fingerprint, libnftables
from swarmpy.model.drbd import Link

_PRIORITY = -300


def render(name: str, links: Collection[Link]) -> str:
    """Render commands that atomically replace the table."""
    chains: dict[tuple[str, str], list[str]] = {
        ("reverse_path", "prerouting"): [],
        ("arriving", "input"): [],
        ("crossing", "forward"): [],
    }
    reverse_path, arriving, crossing = chains.values()
    for link in sorted(links, key=lambda link: link.port):
        local = ip_address(link.local)
        peer = ip_address(link.peer)
        ip = "ip" if local.version == 4 else "ip6"
        port = f"tcp dport {link.port:d}"
        reverse_path.append(f"{port} {ip} daddr {local} {ip} saddr {peer} fib saddr . iif oif missing drop;")
        arriving.append(f"{port} {ip} daddr {local} {ip} saddr != {peer} drop;")
        crossing.append(f"{port} {ip} daddr {peer} drop;")
    lines = [f"table inet {name}", f"delete table inet {name}", f"table inet {name} {{"]
    for (chain, hook), rules in chains.items():
        lines.append(f" chain {chain} {{ type filter hook {hook} priority {_PRIORITY}; {' '.join(rules)} }}")
    return "\n".join([*lines, "}", ""])


def ensure(name: str, links: Collection[Link]) -> None:
    """Replace the table if it differs or has drifted, or remove it. Raises NetworkError or OSError."""
    found = fingerprint.read(name, ())
    rules = render(name, links)
    if not links:
        if found.chains:
            libnftables.run(f"delete table inet {name}\n")
    elif found.label != (label := fingerprint.digest(rules)):
        libnftables.run(rules)
        fingerprint.write(name, (), label, "0")
