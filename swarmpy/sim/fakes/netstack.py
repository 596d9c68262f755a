"""Simulated kernel network stack: namespaces, bridges, VXLAN devices and veth pairs.

The state outlives all processes. Each step is atomic, like a system call. The module also injects drift and
traces where frames would be delivered.
"""

import errno
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from swarmpy.adapters.overlay.naming import NamespaceIdentity
from swarmpy.ports import VethPort
from swarmpy.sim.fakes.calls import KernelSubsystem
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace

OTHER_MAC = "02:ff:ff:ff:ff:ff"
OTHER_ADDRESS = "10.255.77.1/24"


@dataclass
class Bridge:
    """A network's bridge."""

    mac: str
    mtu: int
    up: bool = True
    addresses: list[str] = field(default_factory=list)


@dataclass
class VxlanDevice:
    """A VXLAN device. `fdb` maps MACs to VTEPs, and `neighbours` maps IP addresses to MACs."""

    vni: int
    local: str
    port: int
    mtu: int
    up: bool = True
    enslaved: bool = True
    proxy: bool = True
    fdb: dict[str, list[str]] = field(default_factory=dict)
    neighbours: dict[str, str] = field(default_factory=dict)


@dataclass
class BridgePort:
    """A veth pair with one end in the bridge.

    `plug` is None if the alias that identifies its endpoint is missing. `sandbox` is the namespace of the
    peer end, or "" for the host.
    """

    plug: VethPort | None
    mac: str
    mtu: int
    peer_name: str
    up: bool = True
    enslaved: bool = True
    sandbox: str = ""


@dataclass
class Namespace:
    """A named network namespace. `identity` is None if swarmpy does not own it."""

    identity: NamespaceIdentity | None
    looped: bool = True
    tuned: bool = False
    bridge: Bridge | None = None
    tunnel: VxlanDevice | None = None
    ports: dict[str, BridgePort] = field(default_factory=dict)

    def drop_bridge(self) -> None:
        """Delete the bridge, leaving its ports detached."""
        self.bridge = None
        for port in self.ports.values():
            port.enslaved = False
        if self.tunnel is not None:
            self.tunnel.enslaved = False


class Netstack(KernelSubsystem):
    """One machine's network stack."""

    def __init__(self, loop: SimLoop, name: str, seed: str, trace: Trace, underlay: dict[str, int]) -> None:
        super().__init__(loop, seed, (0.0002, 0.002), OSError)
        self.name = name
        self.trace = trace
        self.underlay = underlay
        """MTU by address."""
        self.failure_rate = 0.0
        """Probability that a system call fails."""
        self.missing_features: set[str] = set()
        """Features that the kernel lacks: "overlay", "ipv6" or both."""
        self.taken_ports: set[int] = set()
        """UDP ports in use by other programs."""
        self.namespaces: dict[str, Namespace] = {}
        self.disconnected: set[str] = set()
        """Sandboxes that lost a veth pair to drift. Only a new container gets another."""

    # ------------------------------------------------------------ system calls

    async def syscall[T](self, action: Callable[[], T]) -> T:
        """Run `action` as a system call, even if the caller dies in the meantime. Raises OSError."""

        def call() -> T:
            if self.failure_rate and self.rng.random() < self.failure_rate:
                raise_errno(errno.ENOBUFS)
            return action()

        return await self.request(call)

    def add_tunnel(self, namespace: Namespace, tunnel: VxlanDevice) -> None:
        """Add a VXLAN device, with the checks that the kernel makes on creation and link up."""
        if "overlay" in self.missing_features:
            raise_errno(errno.EOPNOTSUPP)
        others = (namespace.tunnel for namespace in self.namespaces.values() if namespace.tunnel is not None)
        if any((other.vni, other.port) == (tunnel.vni, tunnel.port) for other in others):
            raise_errno(errno.EEXIST)
        if tunnel.port in self.taken_ports:
            raise_errno(errno.EADDRINUSE)
        namespace.tunnel = tunnel

    def add_address(self, bridge: Bridge, cidr: str) -> None:
        """Add an address to the bridge."""
        if ":" in cidr and "ipv6" in self.missing_features:
            raise_errno(errno.EOPNOTSUPP)
        if cidr not in bridge.addresses:
            bridge.addresses.append(cidr)

    # ------------------------------------------------------------ Engine and host events

    def move_to_sandbox(self, peer_name: str, sandbox: str) -> None:
        """Move a veth peer into `sandbox`, as the Engine does. Raises OSError if it does not exist."""
        for port in self._ports():
            if port.peer_name == peer_name and not port.sandbox:
                port.sandbox = sandbox
                if port.plug is None:
                    self.disconnected.add(sandbox)  # earlier drift removed its alias
                return
        raise_errno(errno.ENODEV)

    def move_to_host(self, peer_name: str, sandbox: str) -> None:
        """Move a veth peer back to the host namespace, if it is in `sandbox`."""
        for port in self._ports():
            if port.peer_name == peer_name and port.sandbox == sandbox:
                port.sandbox = ""

    def remove_sandbox(self, sandbox: str) -> None:
        """Delete the veth pairs that have an end in `sandbox`."""
        for namespace in self.namespaces.values():
            for name in [name for name, port in namespace.ports.items() if port.sandbox == sandbox]:
                del namespace.ports[name]  # in place, because a pending step may hold the dictionary

    def _ports(self) -> Iterable[BridgePort]:
        return (port for name in sorted(self.namespaces) for port in self.namespaces[name].ports.values())

    def reboot(self) -> None:
        """Drop all state, as on power loss."""
        self.namespaces = {}
        self._blocked_calls = []
        self.hanging = False

    def heal(self) -> None:
        """Clear all injected faults and run the blocked calls."""
        self.failure_rate = 0.0
        self.unhang()

    # ------------------------------------------------------------ drift injection

    def inject_drift(self, namespace_name: str, drift_name: str) -> bool:
        """Apply `DRIFTS[drift_name]` to a namespace. Return False if it is not applicable."""
        namespace = self.namespaces.get(namespace_name)
        if namespace is None:
            return False
        before = {port.sandbox for port in namespace.ports.values() if port.plug is not None}
        done = DRIFTS[drift_name](namespace)
        if done:
            self.trace.emit(self.name, f"drift injected: namespace={namespace_name} kind={drift_name}")
        self.disconnected |= before - {
            port.sandbox for port in namespace.ports.values() if port.plug is not None
        }
        return done

    # ------------------------------------------------------------ frames

    def route(self, namespace_name: str, address: str) -> tuple[str, str, int, int] | None:
        """Return (MAC, VTEP, VNI, UDP port) for a frame to the remote `address`, or None if it is dropped."""
        namespace = self.namespaces.get(namespace_name)
        tunnel = namespace.tunnel if namespace is not None else None
        if namespace is None or tunnel is None or namespace.bridge is None or not namespace.bridge.up:
            return None
        mac = tunnel.neighbours.get(address, "") if tunnel.up and tunnel.enslaved and tunnel.proxy else ""
        vteps = tunnel.fdb.get(mac, [])
        return (mac, vteps[0], tunnel.vni, tunnel.port) if mac and vteps else None

    def receiving_endpoint(self, vni: int, port: int, mac: str) -> str:
        """Return the ID of the endpoint that receives an inbound frame for `mac`, or "" if it is dropped."""
        for name in sorted(self.namespaces):
            namespace = self.namespaces[name]
            tunnel = namespace.tunnel
            bridge = namespace.bridge
            if (
                tunnel is None
                or (tunnel.vni, tunnel.port) != (vni, port)
                or not (tunnel.up and tunnel.enslaved)
            ):
                continue
            for item in namespace.ports.values():
                if (
                    bridge
                    and bridge.up
                    and item.mac == mac
                    and item.up
                    and item.enslaved
                    and item.sandbox
                    and item.plug
                ):
                    return item.plug.endpoint_id
        return ""


def raise_errno(code: int) -> None:
    """Raise OSError for the errno `code`."""
    raise OSError(code, os.strerror(code))


# ---------------------------------------------------------------- drift


def _set_attribute(device: str, attribute: str, value: object) -> Callable[[Namespace], bool]:
    def change(namespace: Namespace) -> bool:
        owner = namespace if not device else getattr(namespace, device)
        if owner is None or getattr(owner, attribute) == value:
            return False
        setattr(owner, attribute, value)
        return True

    return change


def _delete_bridge(namespace: Namespace) -> bool:
    present = namespace.bridge is not None
    namespace.drop_bridge()
    return present


def _bridge_down(namespace: Namespace) -> bool:
    """Set the bridge down. The kernel then drops its IPv6 addresses."""
    if namespace.bridge is None or not namespace.bridge.up:
        return False
    namespace.bridge.up = False
    namespace.bridge.addresses = [cidr for cidr in namespace.bridge.addresses if ":" not in cidr]
    return True


def _tunnel_down(namespace: Namespace) -> bool:
    """Set the VXLAN device down. The kernel then drops its neighbor entries but keeps its FDB."""
    if namespace.tunnel is None or not namespace.tunnel.up:
        return False
    namespace.tunnel.up = False
    namespace.tunnel.neighbours = {}
    return True


def _delete_gateway(namespace: Namespace) -> bool:
    if namespace.bridge is None or not namespace.bridge.addresses:
        return False
    namespace.bridge.addresses.pop(0)
    return True


def _add_extra_gateway(namespace: Namespace) -> bool:
    if namespace.bridge is None or OTHER_ADDRESS in namespace.bridge.addresses:
        return False
    namespace.bridge.addresses.append(OTHER_ADDRESS)
    return True


def _replace_tunnel(namespace: Namespace) -> bool:
    if namespace.tunnel is None:
        return False
    namespace.tunnel = VxlanDevice(
        namespace.tunnel.vni ^ 0x10000,
        namespace.tunnel.local,
        namespace.tunnel.port,
        namespace.tunnel.mtu,
        proxy=False,
    )
    return True


def _set_port_attribute(attribute: str, value: object) -> Callable[[Namespace], bool]:
    def change(namespace: Namespace) -> bool:
        for port in namespace.ports.values():
            if getattr(port, attribute) != value:
                setattr(port, attribute, value)
                return True
        return False

    return change


def _delete_port(namespace: Namespace) -> bool:
    present = min(namespace.ports, default=None)
    if present is not None:
        del namespace.ports[present]
    return present is not None


DRIFTS: dict[str, Callable[[Namespace], bool]] = {
    "tunnel gone": _set_attribute("", "tunnel", None),
    "tunnel down": _tunnel_down,
    "tunnel mtu": _set_attribute("tunnel", "mtu", 1300),
    "tunnel loose": _set_attribute("tunnel", "enslaved", False),
    "another tunnel": _replace_tunnel,
    "bridge gone": _delete_bridge,
    "bridge down": _bridge_down,
    "bridge mtu": _set_attribute("bridge", "mtu", 1300),
    "bridge mac": _set_attribute("bridge", "mac", OTHER_MAC),
    "gateway gone": _delete_gateway,
    "gateway surplus": _add_extra_gateway,
    "loopback down": _set_attribute("", "looped", False),
    "knob": _set_attribute("", "tuned", False),
    "port down": _set_port_attribute("up", False),
    "port loose": _set_port_attribute("enslaved", False),
    "port mtu": _set_port_attribute("mtu", 1300),
    "port nameless": _set_port_attribute("plug", None),
    "port gone": _delete_port,
}
"""External changes that can be injected into a namespace, by name."""
