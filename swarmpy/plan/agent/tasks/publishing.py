"""Resolution of interface names to addresses in a container's host port bindings."""

from collections.abc import Iterator, Mapping
from typing import Any

from swarmpy.model.network import addressing
from swarmpy.plan.agent.tasks.container import ContainerError


def named_interfaces(config: Mapping[str, Any]) -> frozenset[str]:
    """Return the interface names in a create request's port bindings, which the Engine cannot resolve."""
    bindings = config.get("HostConfig", {}).get("PortBindings", {}).values()
    named = (item.get("HostIp", "") for group in bindings for item in group)
    return frozenset(filter(addressing.is_interface, named))


def bind_to_addresses(config: Mapping[str, Any], addresses: Mapping[str, tuple[str, ...]]) -> dict[str, Any]:
    """Return the create request with interface names replaced by their addresses. Raises ContainerError."""
    host = config["HostConfig"]
    bindings = {
        port: [new for item in group for new in _bind_to_addresses(port, item, addresses)]
        for port, group in host["PortBindings"].items()
    }
    return {**config, "HostConfig": {**host, "PortBindings": bindings}}


def _bind_to_addresses(
    port: str, binding: dict[str, str], addresses: Mapping[str, tuple[str, ...]]
) -> Iterator[dict[str, str]]:
    name = binding.get("HostIp", "")
    if addresses.get(name) == ():
        raise ContainerError(
            f"port {port} cannot be published on {name}: this node has no network interface of that name "
            "with an address; add a --constraint for the nodes that have one"
        )
    for address in addresses.get(name, (name,)):
        yield {**binding, "HostIp": address}
