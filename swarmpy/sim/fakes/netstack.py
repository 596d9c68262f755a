"""A simulated kernel's network: namespaces, bridges, VXLAN devices, ports. It outlives every process.

What belongs here: what there is, how it breaks, and where frames would go. What does not: how it is made as
it should be (overlay.py), deciding when it breaks (sim/faults/base.py). Single steps are atomic, as system calls are.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from swarmpy.adapters.overlay.naming import NamespaceIdentity
from swarmpy.ports import VethPort
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, SimLoop
from swarmpy.sim.runtime.trace import Trace

T = TypeVar("T")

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
    """A VXLAN device: `forwards` by MAC, `answers` by address."""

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
    """A pair of links, one end in the bridge. `plug` is None where it does not say whose it is; `place` is
    the sandbox of the free end, "" at home."""

    plug: VethPort | None
    mac: str
    mtu: int
    peer_name: str
    up: bool = True
    enslaved: bool = True
    sandbox: str = ""


@dataclass
class Namespace:
    """A namespace with a name. `identity` is None for one that is not ours."""

    identity: NamespaceIdentity | None
    looped: bool = True
    tuned: bool = False
    bridge: Bridge | None = None
    tunnel: VxlanDevice | None = None
    ports: dict[str, BridgePort] = field(default_factory=dict)

    def drop_bridge(self) -> None:
        """Its ports stay, in no bridge."""
        self.bridge = None
        for port in self.ports.values():
            port.enslaved = False
        if self.tunnel is not None:
            self.tunnel.enslaved = False


class Netstack:
    """One machine's."""

    def __init__(self, loop: SimLoop, name: str, seed: str, trace: Trace, underlay: dict[str, int]) -> None:
        self.loop = loop
        self.name = name
        self.rng = random.Random(seed)  # noqa: S311  a simulation must be repeatable
        self.trace = trace
        self.underlay = underlay
        """MTU by address."""
        self.latency = (0.0002, 0.002)
        self.failure_rate = 0.0
        """Chance that a step is refused."""
        self.missing_features: set[str] = set()
        """Of: overlay, ipv6."""
        self.taken_ports: set[int] = set()
        """UDP ports of other programs."""
        self.hanging = False
        self.namespaces: dict[str, Namespace] = {}
        self.disconnected: set[str] = set()
        """Sandboxes that somebody took a pair from: only a new container gets one."""
        self._blocked_calls: list[Callable[[], None]] = []

    # ------------------------------------------------------------ system calls

    async def syscall(self, action: Callable[[], T]) -> T:
        """A system call: carried out even when the caller dies meanwhile. Raises OSError."""
        future: asyncio.Future[T] = self.loop.create_future()
        self._schedule(self._execute, action, future)
        return await future

    def _schedule(self, action: Callable[..., None], *args: Any) -> None:
        delay = self.rng.uniform(*self.latency) / 2
        self.loop.call_at(self.loop.now + delay, action, *args, context=SIMULATOR_CONTEXT)

    def _execute(self, action: Callable[[], T], future: asyncio.Future[T]) -> None:
        if self.hanging:
            self._blocked_calls.append(lambda: self._execute(action, future))
            return
        result: Any = None
        error: OSError | None = None
        try:
            if self.failure_rate and self.rng.random() < self.failure_rate:
                raise_errno(errno.ENOBUFS)
            result = action()
        except OSError as raised:
            error = raised
        self._schedule(_resolve, future, result, error)

    def add_tunnel(self, namespace: Namespace, tunnel: VxlanDevice) -> None:
        """What the kernel checks when a VXLAN device is made and brought up."""
        if "overlay" in self.missing_features:
            raise_errno(errno.EOPNOTSUPP)
        others = (namespace.tunnel for namespace in self.namespaces.values() if namespace.tunnel is not None)
        if any((other.vni, other.port) == (tunnel.vni, tunnel.port) for other in others):
            raise_errno(errno.EEXIST)
        if tunnel.port in self.taken_ports:
            raise_errno(errno.EADDRINUSE)
        namespace.tunnel = tunnel

    def add_address(self, bridge: Bridge, cidr: str) -> None:
        """Give the bridge an address."""
        if ":" in cidr and "ipv6" in self.missing_features:
            raise_errno(errno.EOPNOTSUPP)
        if cidr not in bridge.addresses:
            bridge.addresses.append(cidr)

    # ------------------------------------------------------------ the machine's own doings

    def move_to_sandbox(self, peer_name: str, sandbox: str) -> None:
        """The Engine moves the free end of a pair into a sandbox. Raises OSError where there is none."""
        for port in self._ports():
            if port.peer_name == peer_name and not port.sandbox:
                port.sandbox = sandbox
                if port.plug is None:
                    self.disconnected.add(
                        sandbox
                    )  # somebody meddled with it before: nobody knows whose it is
                return
        raise_errno(errno.ENODEV)

    def move_to_host(self, peer_name: str, sandbox: str) -> None:
        """The Engine moves the free end back home; one that is not there is fine."""
        for port in self._ports():
            if port.peer_name == peer_name and port.sandbox == sandbox:
                port.sandbox = ""

    def remove_sandbox(self, sandbox: str) -> None:
        """A container's namespace ends, and the pairs that have an end in it."""
        for namespace in self.namespaces.values():
            namespace.ports = {
                name: port for name, port in namespace.ports.items() if port.sandbox != sandbox
            }

    def _ports(self) -> Iterable[BridgePort]:
        return (port for name in sorted(self.namespaces) for port in self.namespaces[name].ports.values())

    def reboot(self) -> None:
        """The machine goes down: nothing of it all is left."""
        self.namespaces = {}
        self._blocked_calls = []
        self.hanging = False

    def hang(self) -> None:
        """System calls do not return."""
        self.hanging = True

    def heal(self) -> None:
        """Behave well from now on; what waited is carried out."""
        self.hanging, self.failure_rate = False, 0.0
        blocked_calls, self._blocked_calls = self._blocked_calls, []
        for call in blocked_calls:
            call()

    # ------------------------------------------------------------ what others break

    def inject_drift(self, namespace_name: str, drift_name: str) -> bool:
        """Somebody does `what` (a name of DRIFTS) to the namespace; False where that cannot be done."""
        namespace = self.namespaces.get(namespace_name)
        if namespace is None:
            return False
        before = {port.sandbox for port in namespace.ports.values() if port.plug is not None}
        done = DRIFTS[drift_name](namespace)
        if done:
            self.trace.emit(self.name, f"drift in {namespace_name}: {drift_name}")
        self.disconnected |= before - {
            port.sandbox for port in namespace.ports.values() if port.plug is not None
        }
        return done

    # ------------------------------------------------------------ frames

    def route(self, namespace_name: str, address: str) -> tuple[str, str, int, int] | None:
        """Where a frame for that address of another node leaves for: (MAC, VTEP, VNI, UDP port)."""
        namespace = self.namespaces.get(namespace_name)
        tunnel = namespace.tunnel if namespace is not None else None
        if namespace is None or tunnel is None or namespace.bridge is None or not namespace.bridge.up:
            return None
        mac = tunnel.neighbours.get(address, "") if tunnel.up and tunnel.enslaved and tunnel.proxy else ""
        vteps = tunnel.fdb.get(mac, [])
        return (mac, vteps[0], tunnel.vni, tunnel.port) if mac and vteps else None

    def receiving_endpoint(self, vni: int, port: int, mac: str) -> str:
        """The endpoint that gets a frame which comes in for that MAC, "" where it is lost."""
        for name in sorted(self.namespaces):
            namespace = self.namespaces[name]
            tunnel, bridge = namespace.tunnel, namespace.bridge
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
    """Refuse as the kernel does."""
    raise OSError(code, os.strerror(code))


def _resolve(future: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
        future.exception()  # seen, even when the caller has gone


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
    """The kernel forgets the IPv6 addresses of a link that goes down."""
    if namespace.bridge is None or not namespace.bridge.up:
        return False
    namespace.bridge.up = False
    namespace.bridge.addresses = [cidr for cidr in namespace.bridge.addresses if ":" not in cidr]
    return True


def _tunnel_down(namespace: Namespace) -> bool:
    """The kernel forgets the neighbours of a link that goes down, not where frames are forwarded."""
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
    namespace.tunnel = VxlanDevice(namespace.tunnel.vni ^ 0x10000, namespace.tunnel.local, namespace.tunnel.port, namespace.tunnel.mtu,
                         proxy=False)  # fmt: skip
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
"""What others do to a namespace of ours, by name."""
