"""Reconciliation and removal of one overlay network's links.

The process may be killed after any step. The next call recognizes the partial state, and repairs or removes
it.
"""

import errno
from collections.abc import Callable, Iterable, Sequence

from swarmpy.adapters.linux.netlink import Message, Netlink
from swarmpy.adapters.linux.netns import NetnsManager
from swarmpy.adapters.overlay import errors, fdb, links, namespace_state, naming
from swarmpy.adapters.overlay.errors import wrap_errors
from swarmpy.adapters.overlay.links import Device
from swarmpy.adapters.overlay.namespace_state import NamespaceState
from swarmpy.adapters.overlay.naming import BRIDGE, LOOPBACK, VXLAN, NamespaceIdentity
from swarmpy.model.network.tables import derive_mac
from swarmpy.ports import Link, Neighbor

GONE_ERRNOS = (errno.ENODEV, errno.ENOENT, errno.EADDRNOTAVAIL)


class LinkReconciler:
    """Reconciles one network's links. Use only on a NetnsWorker's thread."""

    def __init__(self, namespaces: NetnsManager, link: Link, on_step: Callable[[str], None]) -> None:
        self._namespaces = namespaces
        self._on_step = on_step
        self._name = naming.namespace_name(link.network_id)
        with wrap_errors("parse the addresses", link.network_id):
            self._link = link = naming.normalize_link(link)
        self._identity = NamespaceIdentity.of(link.network_id, link.bridge_mac, link.gateways)

    def reconcile(self) -> None:
        """Create the namespace if it is missing, then reconcile everything in it."""
        network = self._link.network_id
        if not self._namespaces.exists(self._name):
            with wrap_errors("create the namespace", network):
                self._namespaces.create(self._name, self._init_namespace)
        with (
            wrap_errors("open the namespace", network),
            namespace_state.open_namespace(self._namespaces, self._name) as ns,
        ):
            errors.check_owner(ns.devices[LOOPBACK].alias, network, self._namespaces.path(self._name))
            self._ensure_namespace(ns)
            refreshed = self._ensure_bridge(ns)
            self._ensure_gateways(refreshed)
            self._ensure_vxlan(refreshed)
            self._ensure_ports(refreshed)

    def _init_namespace(self) -> None:
        self._on_step("identity")
        with Netlink() as netlink:
            netlink.execute([links.set_link(LOOPBACK, up=True, alias=self._identity.alias)])

    def _ensure_namespace(self, ns: NamespaceState) -> None:
        loopback = ns.devices[LOOPBACK]
        with wrap_errors("set up the namespace", self._link.network_id):
            if not loopback.up or loopback.alias != self._identity.alias:
                self._on_step("loopback")
                ns.netlink.execute([links.set_link(LOOPBACK, up=True, alias=self._identity.alias)])
            if not ns.sysctls_ok:
                self._on_step("knobs")
                with self._namespaces.entered(ns.descriptor):
                    for path, value in namespace_state.drifted_sysctls():
                        path.write_text(value)

    def _ensure_bridge(self, ns: NamespaceState) -> NamespaceState:
        link = self._link
        bridge = ns.devices.get(BRIDGE)
        with wrap_errors("create the bridge", link.network_id, errors.BRIDGE_HINTS):
            if bridge is not None and bridge.kind != "bridge":
                self._on_step("bridge-wrong")
                ns.netlink.execute([links.delete(BRIDGE)])
                bridge = None
            if bridge is None:
                # Without an explicit MAC, a bridge takes that of a port and changes it as ports change.
                mac = link.bridge_mac or derive_mac("bridge", link.network_id, link.local)
                self._on_step("bridge")
                ns.netlink.execute(links.add_bridge(BRIDGE, mac=mac, mtu=link.mtu))
                return namespace_state.read(ns.descriptor, ns.netlink, sysctls_ok=True)
            self._ensure_attributes(ns, bridge, link.mtu, mac=link.bridge_mac)
        return ns

    def _ensure_gateways(self, ns: NamespaceState) -> None:
        index = ns.devices[BRIDGE].index
        surplus = set(ns.addresses) - set(self._link.gateways)
        missing = [cidr for cidr in self._link.gateways if cidr not in ns.addresses]
        with wrap_errors("set the bridge addresses", self._link.network_id, errors.ADDRESS_HINTS):
            for cidr in naming.sort_addresses(surplus):
                self._on_step("address-surplus")
                _execute_delete(ns.netlink, links.delete_address(index, cidr))
            for cidr in missing:
                self._on_step("address")
                ns.netlink.execute([links.add_address(index, cidr)])

    def _ensure_vxlan(self, ns: NamespaceState) -> None:
        link = self._link
        vxlan = ns.devices.get(VXLAN)
        bridge = ns.devices[BRIDGE].index
        entries: Sequence[Neighbor] = ()
        with wrap_errors(
            f"create the VXLAN device (VNI {link.vni}, UDP port {link.port})",
            link.network_id,
            errors.vxlan_hints(link),
        ):
            if vxlan is not None:
                # These attributes are immutable: recreate the device and restore its entries.
                actual = (vxlan.kind, vxlan.vni, vxlan.local, vxlan.port, vxlan.learning, vxlan.proxy)
                if actual != ("vxlan", link.vni, link.local, link.port, False, True):
                    if vxlan.kind == "vxlan":
                        entries = valid_entries(namespace_state.read_neighbours(ns.netlink, vxlan).values())
                    self._on_step("tunnel-wrong")
                    ns.netlink.execute([links.delete(VXLAN)])
                    vxlan = None
            if vxlan is None:
                self._on_step("tunnel")
                request = links.add_vxlan(
                    VXLAN,
                    ns.descriptor,
                    bridge,
                    vni=link.vni,
                    local=link.local,
                    port=link.port,
                    mtu=link.mtu,
                )
                with Netlink() as host:
                    host.execute([request])
                self._restore_entries(ns, entries)
                return
            self._ensure_attributes(ns, vxlan, link.mtu, master=bridge)

    def _restore_entries(self, ns: NamespaceState, entries: Sequence[Neighbor]) -> None:
        vxlan = links.device(ns.netlink, VXLAN)
        if entries and vxlan is not None:
            self._on_step("entries")
            program_fdb(ns.netlink, vxlan.index, entries, ())

    def _ensure_ports(self, ns: NamespaceState) -> None:
        bridge = ns.devices[BRIDGE].index
        with wrap_errors("repair the bridge ports", self._link.network_id):
            for name, plug in sorted(ns.ports.items()):
                if plug is None:
                    self._on_step("port-nameless")
                    _execute_delete(ns.netlink, links.delete(name))
                    continue
                self._ensure_attributes(ns, ns.devices[name], plug.mtu, master=bridge)

    def _ensure_attributes(
        self, ns: NamespaceState, device: Device, mtu: int, *, master: int = 0, mac: str = ""
    ) -> None:
        drifted = (
            device.mtu != mtu
            or not device.up
            or (master and device.master != master)
            or (mac and device.mac != mac)
        )
        if drifted:
            self._on_step(f"tune-{device.name}")
            ns.netlink.execute([links.set_link(device.name, up=True, mtu=mtu, master=master, mac=mac)])


def valid_entries(known: Iterable[Neighbor]) -> list[Neighbor]:
    """Return the entries that have exactly one VTEP."""
    return [item for item in known if item.vtep and "," not in item.vtep]


def _execute_delete(netlink: Netlink, message: Message) -> None:
    """Send a delete request, ignoring an object that is already gone."""
    netlink.execute([message], ignore=GONE_ERRNOS)


def program_fdb(
    netlink: Netlink, index: int, add: Sequence[Neighbor], remove: Sequence[Neighbor]
) -> tuple[int, OSError | None]:
    """Apply removals, then additions, in bulk. Return the number of rejected messages and the first error."""
    removals: list[Message] = []
    additions: list[Message] = []
    for item in remove:
        removals.append(fdb.delete_fdb_entry(index, item.mac))
        removals += [fdb.delete_neighbour(index, address) for address in item.addresses]
    for item in add:
        additions.append(fdb.set_fdb_entry(index, item.mac, item.vtep))
        additions += [fdb.set_neighbour(index, address, item.mac) for address in item.addresses]
    failures = [error for error in netlink.bulk(removals) if error.errno not in GONE_ERRNOS]
    failures += [error for error in netlink.bulk(additions) if error.errno != errno.EEXIST]
    return len(failures), failures[0] if failures else None


def destroy_namespace(namespaces: NetnsManager, name: str, on_step: Callable[[str], None]) -> None:
    """Delete the links, then the namespace.

    The kernel tears a namespace down asynchronously, and would hold the VNI until then.
    """
    if namespaces.exists(name):
        with namespace_state.open_namespace(namespaces, name) as ns:
            on_step("remove-links")
            _execute_delete(ns.netlink, links.delete_managed())
            for device in links.devices(ns.netlink).values():
                if device.kind in ("vxlan", "bridge", "veth"):
                    on_step("remove-foreign")
                    _execute_delete(ns.netlink, links.delete(device.name))
        on_step("remove-name")
    namespaces.delete(name)
