"""At which ports of their containers tasks of an earlier spec are reached through the routing mesh.

What belongs here: what the ports that a service publishes now mean for a task that was made before. What does
not: which ports a service gets (plan/allocator/ports.py), who is told (tables.py).

A task's program listens where the spec of its time says. While an update goes on, or waits, both kinds run.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.model.objects import AllocatedPort
from swarmpy.model.specs import endpoint_view
from swarmpy.plan.allocator.ports import DYNAMIC_PORT_END, DYNAMIC_PORT_START

NO_TARGET = 0
"""The target of a port that the task knows nothing of: it gets none of its traffic."""


def target_overrides(endpoint: str, ports: Iterable[AllocatedPort]) -> tuple[tuple[str, int, int], ...]:
    """(protocol, published port, own target) of the service's ports that lead elsewhere in a task with this
    endpoint spec than the service says now.

    The same published port leads where it led. Another one leads to the target that the service says if the
    task publishes that too: its program listens there. Else the port's number may be one that was chosen for
    a port that the task's spec left open: it is not in there, but such numbers are kept or given in order.
    """
    task_ports = endpoint_view(endpoint).ports
    ingress_ports = [port for port in ports if port.publish_mode != "host"]
    explicit = {(port.protocol or "tcp", port.published_port): port.target_port
                for port in task_ports if port.published_port}  # fmt: skip
    task_targets = {(port.protocol or "tcp", port.target_port) for port in task_ports}
    dynamic = {
        (port.protocol, port.target_port)
        for port in ingress_ports
        if DYNAMIC_PORT_START <= port.published_port <= DYNAMIC_PORT_END
    }
    unmatched = [key for port in task_ports if port.publish_mode != "host" and not port.published_port
            if (key := (port.protocol or "tcp", port.target_port)) not in dynamic]  # fmt: skip
    overrides: list[tuple[str, int, int]] = []
    for port in ingress_ports:
        target = explicit.get((port.protocol, port.published_port), NO_TARGET)
        if not target and (port.protocol, port.target_port) in task_targets:
            target = port.target_port
        if not target and DYNAMIC_PORT_START <= port.published_port <= DYNAMIC_PORT_END:
            candidate = next((item for item in unmatched if item[0] == port.protocol), None)
            if candidate is not None:
                unmatched.remove(candidate)
                target = candidate[1]
        if target != port.target_port:
            overrides.append((port.protocol, port.published_port, target))
    return tuple(overrides)
