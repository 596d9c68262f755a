"""Networks' links in the Linux kernel: ports.Overlay.

What belongs here: netlink messages (links, fdb), how things carry their identity (identity),
what is right and how it is made so (rooms, mending), and the port itself (overlay). What does not: which
networks, neighbours and plugs there are to be (the agent), balancers and names.

All netlink here is raw. Forwarding entries are programmed in bulk, and networks and veth pairs are created on
a container's start path. The few other queries reuse the same messages.
"""

from __future__ import annotations

from swarmpy.adapters.overlay.overlay import KernelOverlay

__all__ = ["KernelOverlay"]
