"""Routing mesh target ports for tasks created from an older spec.

A task listens on the ports of the spec it was created from. Old and new tasks run side by side while an
update is in progress or paused.
"""

from collections.abc import Iterable

from swarmpy.model.objects import AllocatedPort
from swarmpy.model.specs import endpoint_view
from swarmpy.plan.allocator.ports import DYNAMIC_PORT_END, DYNAMIC_PORT_START

NO_TARGET = 0
"""Target for a published port that the task does not serve; it receives no traffic on that port."""


def target_overrides(endpoint: str, ports: Iterable[AllocatedPort]) -> tuple[tuple[str, int, int], ...]:
    """Return (protocol, published port, target) for each of `ports` whose target differs for a task with the
    given endpoint spec.

    A published port in the task's spec keeps its old target. Any other port uses the service's current target
    if the task's spec has that target too. Otherwise, ports in the dynamic range are matched in order with
    the task's dynamic ports, because those numbers are retained or assigned sequentially.
    """
    task_ports = endpoint_view(endpoint).ports
    ingress_ports = [port for port in ports if port.publish_mode != "host"]
    explicit = {
        (port.protocol or "tcp", port.published_port): port.target_port
        for port in task_ports
        if port.published_port
    }
    task_targets = {(port.protocol or "tcp", port.target_port) for port in task_ports}
    dynamic = {
        (port.protocol, port.target_port)
        for port in ingress_ports
        if DYNAMIC_PORT_START <= port.published_port <= DYNAMIC_PORT_END
    }
    unmatched = [
        key
        for port in task_ports
        if port.publish_mode != "host" and not port.published_port
        if (key := (port.protocol or "tcp", port.target_port)) not in dynamic
    ]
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
