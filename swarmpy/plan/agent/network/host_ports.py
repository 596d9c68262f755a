"""Host-mode ports: which are bound on this node, and which may have stale conntrack entries."""

from collections.abc import Iterable, Set
from dataclasses import replace

from swarmpy.model.messages import AssignedTask
from swarmpy.model.network.dataplane import HostBinding
from swarmpy.model.specs import endpoint_view


def bindings_of(task: AssignedTask, sandbox: str, ports: Iterable[tuple[str, int, int]]) -> set[HostBinding]:
    """Return a running task's bindings. `ports` holds the Engine's (protocol, target, published)."""
    return {
        HostBinding(protocol, port.host_ip, published, target, sandbox)
        for protocol, target, published in ports
        for port in endpoint_view(task.endpoint).ports
        if port.publish_mode == "host"
        and (port.protocol or "tcp", port.target_port) == (protocol, target)
        and (port.published_port or published) == published
    }


def to_flush(before: Set[HostBinding], after: Set[HostBinding]) -> frozenset[HostBinding]:
    """Return the bindings that appeared or disappeared, and the current ones that share their ports.

    A binding that disappeared has no sandbox, because another container may get its address.
    """
    changed = {(binding.protocol, binding.published) for binding in before ^ after}
    return frozenset(
        [binding for binding in after if (binding.protocol, binding.published) in changed]
        + [replace(binding, sandbox="") for binding in before - after]
    )
