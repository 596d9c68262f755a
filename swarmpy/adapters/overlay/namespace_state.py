"""Read-only inspection of an overlay network's namespace, with drift detection."""

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from swarmpy.adapters.linux.ip_config import read_sysctl
from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.linux.netns import NetnsManager
from swarmpy.adapters.overlay import fdb, links, naming
from swarmpy.adapters.overlay.links import Device
from swarmpy.adapters.overlay.naming import BRIDGE, LOOPBACK, VXLAN, NamespaceIdentity
from swarmpy.ports import Link, Neighbor, ObservedLink, VethPort

SYSCTLS = (
    # Keep bridged packets away from netfilter. Loading br_netfilter enables these in every namespace,
    # possibly after this one was set up.
    ("bridge/bridge-nf-call-iptables", "0"),
    ("bridge/bridge-nf-call-ip6tables", "0"),
    ("bridge/bridge-nf-call-arptables", "0"),
    ("ipv4/conf/all/rp_filter", "0"),
    ("ipv4/conf/default/rp_filter", "0"),
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    # Otherwise removing a subnet's primary address also removes its secondaries.
    ("ipv4/conf/all/promote_secondaries", "1"),
    ("ipv6/conf/all/disable_ipv6", "0"),
    ("ipv6/conf/default/disable_ipv6", "0"),
    ("ipv6/conf/all/accept_ra", "0"),
    ("ipv6/conf/default/accept_ra", "0"),
    # No automatic link-local addresses: the links send no traffic of their own.
    ("ipv6/conf/default/addr_gen_mode", "1"),
)
"""Desired sysctls of the namespace. Those that the kernel lacks are skipped."""
_SYSCTL_ROOT = Path("/proc/sys/net")


def drifted_sysctls() -> list[tuple[Path, str]]:
    """Return (path, desired value) for each drifted sysctl in the calling thread's namespace."""
    return [(_SYSCTL_ROOT / name, value) for name, value in SYSCTLS if read_sysctl(name) not in ("", value)]


@dataclass(frozen=True, slots=True)
class NamespaceState:
    """A snapshot of an open namespace. `netlink` is a socket inside it."""

    descriptor: int
    netlink: Netlink
    identity: NamespaceIdentity | None
    devices: Mapping[str, Device]
    addresses: tuple[str, ...] = ()
    """The bridge's addresses, as CIDRs."""
    sysctls_ok: bool = True
    """Whether all SYSCTLS have their desired values."""
    ports: Mapping[str, VethPort | None] = field(default_factory=dict)
    """Bridge ports by link name; None for a port without a valid alias."""


@contextmanager
def open_namespace(namespaces: NetnsManager, name: str) -> Generator[NamespaceState]:
    """Open the named namespace and yield its state. Raises FileNotFoundError."""
    with namespaces.opened(name) as descriptor:
        with namespaces.entered(descriptor):
            netlink = Netlink()
            sysctls_ok = not drifted_sysctls()
        with netlink:
            yield read(descriptor, netlink, sysctls_ok=sysctls_ok)


def read(descriptor: int, netlink: Netlink, *, sysctls_ok: bool) -> NamespaceState:
    """Read the namespace's current links and addresses."""
    devices = links.devices(netlink)
    bridge = devices.get(BRIDGE)
    found = links.addresses(netlink) if bridge else []
    return NamespaceState(
        descriptor=descriptor,
        netlink=netlink,
        identity=naming.parse_network_alias(devices[LOOPBACK].alias) if LOOPBACK in devices else None,
        devices=devices,
        addresses=tuple(cidr for index, cidr in found if bridge and index == bridge.index),
        sysctls_ok=sysctls_ok,
        ports={
            name: naming.parse_endpoint_alias(one.alias)
            for name, one in devices.items()
            if one.kind == "veth" and name.startswith(naming.PORT_PREFIX)
        },
    )


def to_observed(ns: NamespaceState) -> ObservedLink | None:
    """Convert `ns` to an ObservedLink. Return None if swarmpy does not manage the namespace."""
    if ns.identity is None:
        return None
    bridge = ns.devices.get(BRIDGE)
    vxlan = ns.devices.get(VXLAN)
    index = bridge.index if bridge else 0
    plugs = {
        plug.endpoint_id: plug
        for name, plug in ns.ports.items()
        if plug is not None and index and ns.devices[name].master == index
    }
    known = read_neighbours(ns.netlink, vxlan) if vxlan and vxlan.kind == "vxlan" else {}
    return ObservedLink(ns.identity.network_id, intact_link(ns), known, plugs)


def intact_link(ns: NamespaceState) -> Link | None:
    """Return the Link that `ns` implements, or None if anything is missing, down or misconfigured."""
    bridge, vxlan, loopback = (ns.devices.get(name) for name in (BRIDGE, VXLAN, LOOPBACK))
    if ns.identity is None or not ns.sysctls_ok or bridge is None or vxlan is None or loopback is None:
        return None
    intact = (
        loopback.up
        and bridge.up
        and vxlan.up
        and bridge.kind == "bridge"
        and vxlan.kind == "vxlan"
        and vxlan.proxy
        and not vxlan.learning
        and vxlan.master == bridge.index
        and bridge.mtu == vxlan.mtu
        and all(
            plug is not None and port_matches(ns.devices[name], plug, bridge.index)
            for name, plug in ns.ports.items()
        )
    )
    if not intact:
        return None
    return Link(
        network_id=ns.identity.network_id,
        vni=vxlan.vni,
        mtu=vxlan.mtu,
        local=vxlan.local,
        port=vxlan.port,
        gateways=ns.identity.gateways(ns.addresses),
        bridge_mac=bridge.mac if ns.identity.explicit_mac else "",
    )


def port_matches(port: Device, plug: VethPort, bridge: int) -> bool:
    """Return whether `port` is up, attached to `bridge` and has the MTU of `plug`."""
    return port.up and port.master == bridge and port.mtu == plug.mtu


def read_neighbours(netlink: Netlink, vxlan: Device) -> dict[str, Neighbor]:
    """Return the device's FDB and neighbour entries, merged by MAC.

    Either part may be missing. A MAC with several VTEPs, which is never intended, lists them all and so
    matches no desired entry.
    """
    vteps: dict[str, list[str]] = {}
    addresses: dict[str, list[str]] = {}
    for mac, vtep in fdb.list_fdb_entries(netlink, vxlan.index):
        vteps.setdefault(mac, []).append(vtep)
    for address, mac in fdb.list_neighbours(netlink, vxlan.index):
        addresses.setdefault(mac, []).append(address)
    return {
        mac: Neighbor(
            mac, ",".join(sorted(vteps.get(mac, ()))), tuple(naming.sort_addresses(addresses.get(mac, ())))
        )
        for mac in sorted({*vteps, *addresses})
    }
