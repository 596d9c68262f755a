"""DNS servers for this node's networks, on UDP and TCP inside each network's namespace.

`servers` implements the `DnsServers` port, with a `zone` per network. `resolver`, `packets`, `cache` and
`upstream` answer queries, using the agent's `resolve` function for the records. `standby`, `supervisor` and
`handover` keep DNS working while the daemon is down.
"""

from swarmpy.adapters.dns.servers import NetworkDnsServers
from swarmpy.adapters.dns.supervisor import StandbySupervisor
from swarmpy.adapters.dns.zone import DnsLimits

__all__ = ["DnsLimits", "NetworkDnsServers", "StandbySupervisor"]
