"""`ports.Overlay` on a simulated network stack.

It takes the same steps in the same order as the real adapter, one system call each, so that the process can
be killed between any two.
"""

import asyncio
import errno
from collections.abc import Callable, Mapping, Sequence

from swarmpy.adapters.linux.netns import NETNS_DIR
from swarmpy.adapters.overlay import errors, naming
from swarmpy.adapters.overlay.errors import wrap_errors
from swarmpy.adapters.overlay.naming import NamespaceIdentity, container_end_name, namespace_name, port_name
from swarmpy.model.network.tables import derive_mac
from swarmpy.ports import Link, Neighbor, ObservedLink, VethPort
from swarmpy.sim.fakes.netstack import Bridge, BridgePort, Namespace, Netstack, VxlanDevice, raise_errno


def _no_step(name: str) -> None:
    """Do nothing: the default step hook."""


class SimOverlay:
    """`ports.Overlay` as a client of a `Netstack`. `step` is called before each change."""

    def __init__(self, stack: Netstack, step: Callable[[str], None] = _no_step) -> None:
        self.stack = stack
        self._step = step
        self._lock = asyncio.Lock()

    # ------------------------------------------------------------ port interface

    async def probe(self) -> frozenset[str]:
        """Return the features that the kernel supports."""
        with wrap_errors("probe the kernel's overlay support", ""):
            return await self.stack.syscall(
                lambda: frozenset({"overlay", "ipv6"}) - self.stack.missing_features
            )

    def underlay_mtu(self, address: str) -> int:
        """Return the MTU of the interface with `address`, or 0 if there is none."""
        return self.stack.underlay.get(address, 0)

    async def observe(self) -> Mapping[str, ObservedLink]:
        """Return the observed state of all cluster networks, by network ID."""
        async with self._lock:
            with wrap_errors("inspect the links", ""):
                return await self.stack.syscall(self._inspect_all)

    async def ensure(self, link: Link) -> None:
        """Create or repair the network's links."""
        async with self._lock:
            await self._ensure(link)

    async def remove(self, network_id: str) -> None:
        """Remove the network's links and veth pairs, if they exist."""
        async with self._lock:
            namespace = self.stack.namespaces.get(namespace_name(network_id))
            if namespace is not None:
                _check_ownership(namespace, network_id)
                await self._destroy(namespace_name(network_id), namespace)

    async def update_neighbors(
        self, network_id: str, add: Sequence[Neighbor], remove: Sequence[Neighbor]
    ) -> None:
        """Add and remove FDB and neighbor entries in bulk."""
        operation = "set the forwarding entries"
        async with self._lock:
            namespace = self._require_namespace(operation, network_id)
            if namespace.tunnel is None:
                raise errors.missing_error(operation, network_id, "VXLAN device")
            with wrap_errors(operation, network_id):
                await self._run_step("forward", _program_neighbours, namespace, add, remove)

    async def add_veth(self, veth: VethPort) -> str:
        """Create a veth pair and return the name of its peer end."""
        operation = f"attach endpoint {veth.endpoint_id}"
        naming.format_endpoint_alias(veth)  # rejects what the real adapter cannot store in an alias
        port = port_name(veth.endpoint_id)
        peer_name = container_end_name(veth.endpoint_id)
        async with self._lock:
            namespace = self._require_namespace(operation, veth.network_id)
            if namespace.bridge is None:
                raise errors.missing_error(operation, veth.network_id, "bridge")
            with wrap_errors(operation, veth.network_id):
                for other in self.stack.namespaces.values():
                    if port in other.ports and (other is namespace or not other.ports[port].sandbox):
                        await self._run_step("plug-old", other.ports.pop, port, None)
                created = BridgePort(veth, veth.mac, veth.mtu, peer_name)
                await self._run_step("plug", namespace.ports.update, {port: created})
        return peer_name

    async def remove_veth(self, network_id: str, endpoint_id: str) -> None:
        """Remove the endpoint's veth pair if it exists, wherever its peer end is."""
        async with self._lock:
            if namespace_name(network_id) in self.stack.namespaces:
                operation = f"detach endpoint {endpoint_id}"
                namespace = self._require_namespace(operation, network_id)
                with wrap_errors(operation, network_id):
                    await self._run_step("unplug", namespace.ports.pop, port_name(endpoint_id), None)

    def namespace(self, network_id: str) -> str:
        """Return the path of the network's namespace."""
        return f"{NETNS_DIR}/{namespace_name(network_id)}"

    async def clear(self) -> None:
        """Remove all namespaces that swarmpy owns."""
        async with self._lock:
            for name, namespace in sorted(self.stack.namespaces.items()):
                if namespace.identity is not None:
                    await self._destroy(name, namespace)

    # ------------------------------------------------------------ steps

    async def _run_step(
        self, name: str, action: Callable[..., object], *args: object, **attributes: object
    ) -> None:
        self._step(name)
        await self.stack.syscall(lambda: action(*args, **attributes))

    def _require_namespace(self, operation: str, network_id: str) -> Namespace:
        namespace = self.stack.namespaces.get(namespace_name(network_id))
        if namespace is None:
            raise errors.missing_error(operation, network_id, "namespace")
        _check_ownership(namespace, network_id)
        return namespace

    def _inspect_all(self) -> dict[str, ObservedLink]:
        return {
            namespace.identity.network_id: _inspect(namespace, namespace.identity)
            for _, namespace in sorted(self.stack.namespaces.items())
            if namespace.identity is not None
        }

    async def _ensure(self, link: Link) -> None:
        name = namespace_name(link.network_id)
        network = link.network_id
        with wrap_errors("parse the addresses", network):
            link = naming.normalize_link(link)
        wanted = NamespaceIdentity.of(network, link.bridge_mac, link.gateways)
        if name not in self.stack.namespaces:
            with wrap_errors("create the namespace", network):
                await self._run_step("mount", self.stack.namespaces.setdefault, name, Namespace(wanted))
        namespace = self.stack.namespaces[name]
        _check_ownership(namespace, network)
        with wrap_errors("set up the namespace", network):
            if not namespace.looped or namespace.identity != wanted:
                await self._run_step("loopback", _set_attributes, namespace, looped=True, identity=wanted)
            if not namespace.tuned:
                await self._run_step("knobs", _set_attributes, namespace, tuned=True)
        await self._ensure_bridge(namespace, link)
        await self._ensure_tunnel(namespace, link)
        with wrap_errors("repair the bridge ports", network):
            for port_id, port in sorted(namespace.ports.items()):
                plug = port.plug
                if plug is None:
                    await self._run_step("port-nameless", namespace.ports.pop, port_id, None)
                elif (port.mtu, port.up, port.enslaved) != (plug.mtu, True, True):
                    await self._run_step(
                        "tune-port", _set_attributes, port, mtu=plug.mtu, up=True, enslaved=True
                    )

    async def _ensure_bridge(self, namespace: Namespace, link: Link) -> None:
        with wrap_errors("create the bridge", link.network_id):
            if namespace.bridge is None:
                mac = link.bridge_mac or derive_mac("bridge", link.network_id, link.local)
                await self._run_step("bridge", _set_attributes, namespace, bridge=Bridge(mac, link.mtu))
            bridge = namespace.bridge
            assert bridge is not None
            mac = link.bridge_mac or bridge.mac
            if (bridge.mtu, bridge.up, bridge.mac) != (link.mtu, True, mac):
                await self._run_step("tune-bridge", _set_attributes, bridge, mtu=link.mtu, up=True, mac=mac)
        with wrap_errors("set the bridge addresses", link.network_id, errors.ADDRESS_HINTS):
            for cidr in naming.sort_addresses(set(bridge.addresses) - set(link.gateways)):
                await self._run_step("address-surplus", bridge.addresses.remove, cidr)
            for cidr in link.gateways:
                if cidr not in bridge.addresses:
                    await self._run_step("address", self.stack.add_address, bridge, cidr)

    async def _ensure_tunnel(self, namespace: Namespace, link: Link) -> None:
        old = namespace.tunnel
        with wrap_errors(
            f"create the VXLAN device (VNI {link.vni}, UDP port {link.port})",
            link.network_id,
            errors.vxlan_hints(link),
        ):
            expected = (link.vni, link.local, link.port, True)
            neighbours: list[Neighbor] = []
            if old is not None and (old.vni, old.local, old.port, old.proxy) != expected:
                neighbours = [
                    neighbour
                    for neighbour in _neighbours(old).values()
                    if neighbour.vtep and "," not in neighbour.vtep
                ]
                await self._run_step("tunnel-wrong", _set_attributes, namespace, tunnel=None)
                old = None
            if old is None:
                created = VxlanDevice(link.vni, link.local, link.port, link.mtu)
                await self._run_step("tunnel", self.stack.add_tunnel, namespace, created)
                if neighbours:
                    await self._run_step("entries", _program_neighbours, namespace, neighbours, ())
            elif (old.mtu, old.up, old.enslaved) != (link.mtu, True, True):
                await self._run_step(
                    "tune-tunnel", _set_attributes, old, mtu=link.mtu, up=True, enslaved=True
                )

    async def _destroy(self, name: str, namespace: Namespace) -> None:
        with wrap_errors("remove the links", name):
            await self._run_step(
                "remove-links", _set_attributes, namespace, tunnel=None, bridge=None, ports={}
            )
            await self._run_step("remove-name", self.stack.namespaces.pop, name, None)


def _set_attributes(target: object, **attributes: object) -> None:
    for attribute, value in attributes.items():
        setattr(target, attribute, value)


def _check_ownership(namespace: Namespace, network_id: str) -> None:
    alias = namespace.identity.alias if namespace.identity else ""
    errors.check_owner(alias, network_id, f"{NETNS_DIR}/{namespace_name(network_id)}")


def _program_neighbours(namespace: Namespace, add: Sequence[Neighbor], remove: Sequence[Neighbor]) -> None:
    tunnel = namespace.tunnel
    if tunnel is None:
        raise_errno(errno.ENODEV)
        return
    for item in remove:
        tunnel.fdb.pop(item.mac, None)
        for address in item.addresses:
            tunnel.neighbours.pop(address, None)
    for item in add:
        # The kernel replaces the first of several VTEPs, unless the new one is already listed.
        vteps = tunnel.fdb.setdefault(item.mac, [item.vtep])
        if item.vtep not in vteps:
            vteps[0] = item.vtep
        tunnel.neighbours.update(dict.fromkeys(item.addresses, item.mac))


def _neighbours(tunnel: VxlanDevice) -> dict[str, Neighbor]:
    addresses_by_mac: dict[str, list[str]] = {}
    for address, mac in tunnel.neighbours.items():
        addresses_by_mac.setdefault(mac, []).append(address)
    return {
        mac: Neighbor(
            mac,
            ",".join(sorted(tunnel.fdb.get(mac, ()))),
            tuple(naming.sort_addresses(addresses_by_mac.get(mac, ()))),
        )
        for mac in sorted({*tunnel.fdb, *addresses_by_mac})
    }


def _inspect(namespace: Namespace, identity: NamespaceIdentity) -> ObservedLink:
    plugs = {
        port.plug.endpoint_id: port.plug
        for _, port in sorted(namespace.ports.items())
        if port.plug is not None and port.enslaved
    }
    return ObservedLink(
        identity.network_id,
        _intact_link(namespace, identity),
        _neighbours(namespace.tunnel) if namespace.tunnel else {},
        plugs,
    )


def _intact_link(namespace: Namespace, identity: NamespaceIdentity) -> Link | None:
    bridge = namespace.bridge
    tunnel = namespace.tunnel
    if bridge is None or tunnel is None or not (namespace.looped and namespace.tuned):
        return None
    ports = all(
        port.plug is not None and port.up and port.enslaved and port.mtu == port.plug.mtu
        for port in namespace.ports.values()
    )
    intact = (
        bridge.up and tunnel.up and tunnel.enslaved and tunnel.proxy and bridge.mtu == tunnel.mtu and ports
    )
    if not intact:
        return None
    return Link(
        identity.network_id,
        tunnel.vni,
        tunnel.mtu,
        tunnel.local,
        tunnel.port,
        identity.gateways(bridge.addresses),
        bridge.mac if identity.explicit_mac else "",
    )
