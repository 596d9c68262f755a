"""At which ports of their containers tasks of an earlier spec are reached through the routing mesh.

What belongs here: what the ports that a service publishes now mean for a task that was made before. What does
not: which ports a service gets (plan/allocator/ports.py), who is told (tables.py).

A task's program listens where the spec of its time says. While an update goes on, or waits, both kinds run.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.model.objects import Published
from swarmpy.model.specs import endpoint_view
from swarmpy.plan.allocator.ports import FIRST, LAST

NOWHERE = 0
"""The target of a port that the task knows nothing of: it gets none of its traffic."""


def differing(endpoint: str, ports: Iterable[Published]) -> tuple[tuple[str, int, int], ...]:
    """(protocol, published port, own target) of the service's ports that lead elsewhere in a task with this
    endpoint spec than the service says now.

    The same published port leads where it led. Another one leads to the target that the service says if the
    task publishes that too: its program listens there. Else the port's number may be one that was chosen for
    a port that the task's spec left open: it is not in there, but such numbers are kept or given in order.
    """
    own = endpoint_view(endpoint).ports
    meshed = [port for port in ports if port.publish_mode != "host"]
    numbered = {(port.protocol or "tcp", port.published_port): port.target_port
                for port in own if port.published_port}  # fmt: skip
    known = {(port.protocol or "tcp", port.target_port) for port in own}
    kept = {(port.protocol, port.target_port) for port in meshed if FIRST <= port.published_port <= LAST}
    left = [place for port in own if port.publish_mode != "host" and not port.published_port
            if (place := (port.protocol or "tcp", port.target_port)) not in kept]  # fmt: skip
    found: list[tuple[str, int, int]] = []
    for port in meshed:
        target = numbered.get((port.protocol, port.published_port), NOWHERE)
        if not target and (port.protocol, port.target_port) in known:
            target = port.target_port
        if not target and FIRST <= port.published_port <= LAST:
            open_one = next((one for one in left if one[0] == port.protocol), None)
            if open_one is not None:
                left.remove(open_one)
                target = open_one[1]
        if target != port.target_port:
            found.append((port.protocol, port.published_port, target))
    return tuple(found)
