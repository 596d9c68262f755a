"""ports.Overlay on Linux: a namespace with a bridge and a VXLAN device for each overlay network.

`links` and `fdb` encode netlink messages, `naming` defines names and aliases, `namespace_state` reads a
namespace, `reconcile` repairs it, and `overlay` implements the port.

All netlink here is raw. Forwarding entries are programmed in bulk, and networks and veth pairs are created on
a container's start path. The few other queries reuse the same messages.
"""

from swarmpy.adapters.overlay.overlay import KernelOverlay

__all__ = ["KernelOverlay"]
