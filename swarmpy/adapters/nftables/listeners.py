"""Rules that take TCP connections to a server that listens on only one of its container's IPv4 addresses.

The Engine lists all of a container's addresses under its hostname, in an order that varies between starts. A
server that listens on its hostname gets either the ingress address, which only the proxies and the routing
mesh use, or another, which only its stack uses. So a connection that would be refused on one side is
translated to the other, if a socket listens there. The kernel looks for it when the connection arrives.

Nothing is translated between two other networks: a server may listen on one of them to keep the other out.
"""

import logging
from collections.abc import Sequence
from functools import cache

from swarmpy.adapters.linux.netns import run_in_new_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

HOOK = "type nat hook prerouting priority -99;"
_HAS_LISTENER = "socket transparent 0"
"""Matches if any ordinary socket would receive the packet."""


def redirect_rules(ingress: str, others: Sequence[str], from_node: str) -> list[str]:
    """Return the rules for a container's addresses. `from_node` matches connections that a node opened."""
    if not others:
        return []
    rules = ["meta l4proto != tcp accept", f"{_HAS_LISTENER} accept"]
    for other in others:
        rules += (f"{from_node} {rule}" for rule in _try_address(ingress, other))
        rules += _try_address(other, ingress)
    return rules


def _try_address(original: str, candidate: str) -> list[str]:
    """Return rules that redirect a packet to `candidate` if a socket listens there.

    The socket lookup goes by the packet's destination, so that is changed for it and then restored.
    """
    arrived = f"ct original ip daddr {original}"
    return [
        f"{arrived} ip daddr set {candidate} {_HAS_LISTENER} dnat ip to {candidate}",
        f"{arrived} ip daddr set {original}",
    ]


@cache
def can_redirect() -> bool:
    """Return whether the kernel accepts these rules. Blocks the first time, and raises NetworkError."""
    return run_in_new_netns(_load_sample)


def _load_sample() -> bool:
    rules = "; ".join(_try_address("192.0.2.1", "192.0.2.2"))
    try:
        libnftables.run(f"table inet sample {{\n chain sample {{ {HOOK} {rules}; }}\n}}\n")
    except NetworkError as error:
        logger.warning("nft_socket unavailable, so routed tasks must listen on 0.0.0.0: error=%s", error)
        return False
    return True
