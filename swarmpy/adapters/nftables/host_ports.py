"""Deletion of stale conntrack entries for the host-mode ports that the Engine publishes."""

import ipaddress
import os
from collections.abc import Collection

from swarmpy.adapters.linux import conntrack, ip_config
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.model.network import addressing
from swarmpy.model.network.dataplane import HostBinding


def delete_stale_flows(host: str, bindings: Collection[HostBinding]) -> None:
    """Delete the flows in the namespace `host` that go to these ports but not to their containers."""
    backends = {binding: _container_addresses(binding.sandbox) for binding in bindings}
    run_in_netns(host, _delete, backends)


def _container_addresses(sandbox: str) -> set[str]:
    """Read the addresses from the namespace: the Engine does not report the one on `docker_gwbridge`."""
    if not os.path.exists(sandbox):
        return set()
    return {item.address for item in run_in_netns(sandbox, ip_config.addresses)}


def _delete(backends: dict[HostBinding, set[str]]) -> None:
    local = {item.address for item in ip_config.addresses()}
    valid: dict[tuple[int, str, int], set[tuple[str, int]]] = {}
    for binding, addresses in backends.items():
        for target in _bound_addresses(binding.bind, local):
            key = (conntrack.PROTOCOL_NUMBERS.get(binding.protocol, 0), target, binding.published)
            valid.setdefault(key, set()).update((address, binding.target) for address in addresses)

    def is_stale(flow: conntrack.Flow) -> bool:
        current = valid.get((flow.protocol, flow.target, flow.port))
        return current is not None and (flow.backend, flow.backend_port) not in current

    conntrack.delete_flows(is_stale)


def _bound_addresses(bind: str, local: set[str]) -> Collection[str]:
    if not bind:
        return local
    if addressing.is_interface(bind):
        return ip_config.interface_addresses([bind])[bind]
    address = ipaddress.ip_address(bind)
    if address.is_unspecified:
        return {item for item in local if (":" in item) == (":" in bind)}
    return {str(address)}
