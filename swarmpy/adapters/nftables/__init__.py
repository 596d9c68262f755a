"""VIP load balancing, the routing mesh and the VXLAN firewall, implemented with nftables.

This package renders rulesets, loads them into the kernel and detects drift.
"""

from swarmpy.adapters.nftables.balancer import NftBalancer
from swarmpy.adapters.nftables.firewall import NftFirewall
from swarmpy.adapters.nftables.mesh import NftMesh

__all__ = ["NftBalancer", "NftFirewall", "NftMesh"]
