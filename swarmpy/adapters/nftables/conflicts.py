"""Detection of third-party firewall rules that block the routing mesh, for `net doctor`.

An accept in our table cannot undo a drop in another. This recognizes the usual case, a forward chain that
drops or rejects by default and has no exception for the mesh's link. It does not evaluate rules.
"""

import re

from swarmpy.adapters.nftables import libnftables, veth
from swarmpy.adapters.nftables.mesh_rules import OUTER

_TABLE = re.compile(r"^table ((?:ip|inet) \S+) \{.*?^\}", re.MULTILINE | re.DOTALL)
_FORWARD = re.compile(
    r"^\tchain (\S+) \{\n\t\ttype filter hook forward ([^\n]*)(.*?)^\t\}", re.MULTILINE | re.DOTALL
)
_DROP_ALL = re.compile(r"^\s*(?:counter packets \d+ bytes \d+ )?(?:drop|reject\b.*)$", re.MULTILINE)


def find_blocking_chains() -> list[str]:
    """Return "FAMILY TABLE CHAIN" for each blocking chain in the thread's namespace. Raises NetworkError."""
    return parse_blocking_chains(libnftables.run("list ruleset\n")) if veth.ingress_network_id() else []


def parse_blocking_chains(text: str) -> list[str]:
    """Return the blocking chains in the output of `nft list ruleset`."""
    found = []
    for table in _TABLE.finditer(text):
        for name, head, rules in _FORWARD.findall(table[0]):
            drop = _DROP_ALL.search(rules)
            reachable = rules[: drop.start()] if drop else rules
            # Mesh connections are DNATed, and firewalld accepts those.
            excepted = f'"{OUTER}"' in reachable or "ct status dnat accept" in reachable
            if (drop or "policy drop" in head) and not excepted:
                found.append(f"{table[1]} {name}")
    return found
