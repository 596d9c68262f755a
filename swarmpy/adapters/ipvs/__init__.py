"""VIP load balancing with IPVS: virtual services, and the firewall marks that steer packets to them.

The routing mesh always uses nftables.
"""

from swarmpy.adapters.ipvs.balancer import IpvsBalancer
from swarmpy.adapters.ipvs.cleanup import drain_ipvs

__all__ = ["IpvsBalancer", "drain_ipvs"]
