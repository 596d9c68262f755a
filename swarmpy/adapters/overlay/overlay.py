"""ports.Overlay on Linux. Each operation runs as a job on the single thread that enters namespaces."""

import errno
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress

from swarmpy.adapters.linux import netns
from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.linux.netns import NETNS_DIR, PROCESS_NETNS, NetnsManager, NetnsWorker
from swarmpy.adapters.overlay import errors, fdb, links, namespace_state, naming, reconcile
from swarmpy.adapters.overlay.errors import wrap_errors
from swarmpy.adapters.overlay.naming import BRIDGE, LOOPBACK, VXLAN, container_end_name, port_name
from swarmpy.adapters.overlay.reconcile import LinkReconciler
from swarmpy.ports import Link, Neighbor, NetworkError, ObservedLink, VethPort


def _ignore_step(name: str) -> None:
    """Default `on_step` callback: do nothing."""


class KernelOverlay:
    """Implements ports.Overlay.

    `folder` holds the named namespaces, and `host_ns` is the node's underlay namespace. `on_step` is called
    before each change.
    """

    def __init__(
        self,
        folder: str = NETNS_DIR,
        host_ns: str = PROCESS_NETNS,
        on_step: Callable[[str], None] = _ignore_step,
    ) -> None:
        self._namespaces = NetnsManager(folder, host_ns, on_step)
        self._worker = NetnsWorker(self._namespaces)
        self._on_step = on_step
        self._stale_names_removed = False

    def close(self) -> None:
        """Stop the worker thread. Kernel state is left in place."""
        self._worker.close()
        self._namespaces.close()

    # ------------------------------------------------------------ ports.Overlay

    async def probe(self) -> frozenset[str]:
        """Return the supported features ("overlay", "ipv6"), tested in a temporary namespace."""
        return await self._run(self._probe)

    def underlay_mtu(self, address: str) -> int:
        """Return the MTU of the interface that has `address`, or 0 if there is none."""

        def find_mtu() -> int:
            with Netlink() as netlink:
                for index, cidr in links.addresses(netlink):
                    if cidr.partition("/")[0] == address:
                        return next(
                            (
                                device.mtu
                                for device in links.devices(netlink).values()
                                if device.index == index
                            ),
                            0,
                        )
            return 0

        with wrap_errors(f"find the interface with address {address}", ""):
            return netns.run_in_netns_fd(self._namespaces.host_fd, find_mtu)

    async def observe(self) -> Mapping[str, ObservedLink]:
        """Return all managed networks in the kernel, by network ID."""
        return await self._run(self._observe)

    async def ensure(self, link: Link) -> None:
        """Create or repair the network's links, keeping its endpoints and neighbour entries."""
        await self._run(lambda: LinkReconciler(self._namespaces, link, self._on_step).reconcile())

    async def remove(self, network_id: str) -> None:
        """Remove the network's links and endpoints, if they exist."""
        await self._run(lambda: self._remove(network_id))

    async def update_neighbors(
        self, network_id: str, add: Sequence[Neighbor], remove: Sequence[Neighbor]
    ) -> None:
        """Set forwarding and neighbour entries in bulk: removals first, then additions."""
        await self._run(lambda: self._forward(network_id, tuple(add), tuple(remove)))

    async def add_veth(self, veth: VethPort) -> str:
        """Create an endpoint's veth pair. Return the name of the container end, in the host namespace."""
        return await self._run(lambda: self._plug(veth))

    async def remove_veth(self, network_id: str, endpoint_id: str) -> None:
        """Remove an endpoint's veth pair, if it exists, whichever namespace the container end is in."""
        await self._run(lambda: self._unplug(network_id, endpoint_id))

    def namespace(self, network_id: str) -> str:
        """Return the path of the network's namespace."""
        return self._namespaces.path(naming.namespace_name(network_id))

    async def clear(self) -> None:
        """Remove all managed networks. Continue after a failure, and raise the first error at the end."""
        await self._run(self._clear)

    # ------------------------------------------------------------ worker jobs

    async def _run[T](self, job: Callable[[], T]) -> T:
        def run_job() -> T:
            if not self._stale_names_removed:
                self._remove_stale_names()
                self._stale_names_removed = True
            return job()

        return await self._worker.run(run_job)

    def _remove_stale_names(self) -> None:
        """Remove namespace files with nothing mounted, left by a crash before mount or after unmount."""
        for name in self._namespaces.names(naming.NAMESPACE_PREFIX):
            if not self._namespaces.exists(name):
                with wrap_errors("remove the stale namespace file", name):
                    self._namespaces.delete(name)

    def _probe(self) -> frozenset[str]:
        found: set[str] = set()
        with (
            wrap_errors("probe the kernel's overlay support", ""),
            self._namespaces.temporary(),
            Netlink() as netlink,
        ):
            try:
                netlink.execute(links.add_bridge(BRIDGE, mac="02:00:00:00:00:01", mtu=1450))
                index = links.devices(netlink)[BRIDGE].index
                with open("/proc/thread-self/ns/net") as netns_file:
                    vxlan = links.add_vxlan(
                        VXLAN, netns_file.fileno(), index, vni=1, local="127.0.0.1", port=4789, mtu=1450
                    )
                    netlink.execute([vxlan])
                found.add("overlay")
                netlink.execute([links.add_address(index, "fd00::1/64")])
                found.add("ipv6")
            except OSError as error:
                if error.errno in (errno.EPERM, errno.EMFILE, errno.ENOMEM, errno.ENOBUFS):
                    raise
        return frozenset(found)

    def _observe(self) -> dict[str, ObservedLink]:
        found: dict[str, ObservedLink] = {}
        for name in self._namespaces.names(naming.NAMESPACE_PREFIX):
            # A namespace that is deleted concurrently is reported as absent.
            with wrap_errors("inspect the links", name), suppress(FileNotFoundError):
                if self._namespaces.exists(name):
                    with namespace_state.open_namespace(self._namespaces, name) as ns:
                        observed = namespace_state.to_observed(ns)
                    if observed is not None:
                        found[observed.network_id] = observed
        return found

    def _remove(self, network_id: str) -> None:
        name = naming.namespace_name(network_id)
        with wrap_errors("remove the links", network_id):
            if self._namespaces.exists(name):
                with namespace_state.open_namespace(self._namespaces, name) as ns:
                    errors.check_owner(ns.devices[LOOPBACK].alias, network_id, self._namespaces.path(name))
            reconcile.destroy_namespace(self._namespaces, name, self._on_step)

    def _forward(self, network_id: str, add: tuple[Neighbor, ...], remove: tuple[Neighbor, ...]) -> None:
        with self._open_namespace("set the forwarding entries", network_id) as (_, netlink):
            vxlan = links.device(netlink, VXLAN)
            if vxlan is None:
                raise errors.missing_error("set the forwarding entries", network_id, "VXLAN device")
            self._on_step("forward")
            failed, first_error = reconcile.program_fdb(netlink, vxlan.index, add, remove)
        if first_error is not None:
            operation = f"set {failed} of the forwarding entries"
            raise errors.network_error(operation, network_id, first_error)

    def _plug(self, plug: VethPort) -> str:
        port = port_name(plug.endpoint_id)
        peer = container_end_name(plug.endpoint_id)
        alias = naming.format_endpoint_alias(plug)
        operation = f"attach endpoint {plug.endpoint_id}"
        with self._open_namespace(operation, plug.network_id, errors.VETH_HINTS) as (_, netlink):
            bridge = links.device(netlink, BRIDGE)
            if bridge is None:
                raise errors.missing_error(operation, plug.network_id, "bridge")
            self._on_step("plug-old")
            _delete_link(netlink, port)
            with Netlink() as host:
                existing = links.device(host, peer)
                if existing is not None:  # left over from this endpoint on another network
                    found = naming.parse_endpoint_alias(existing.alias)
                    if found is None or found.endpoint_id != plug.endpoint_id:
                        raise NetworkError(
                            f"cannot {operation} of network {plug.network_id}: link {peer} already "
                            "exists and is not managed by swarmpy; remove it"
                        )
                    _delete_link(host, peer)
                # One batch, so that a crash cannot leave a port without its alias.
                self._on_step("plug")
                netlink.execute(
                    [
                        links.add_veth(
                            port, bridge.index, peer, self._namespaces.host_fd, mac=plug.mac, mtu=plug.mtu
                        ),
                        links.set_link(port, alias=alias),
                    ]
                )
                if created := links.device(netlink, port):
                    netlink.execute([fdb.pin_to_port(created.index, plug.mac)])
                self._on_step("plug-free-end")
                host.execute([links.set_link(peer, alias=alias)])
        return peer

    def _unplug(self, network_id: str, endpoint_id: str) -> None:
        if self._namespaces.exists(naming.namespace_name(network_id)):
            with self._open_namespace(f"detach endpoint {endpoint_id}", network_id) as (_, netlink):
                self._on_step("unplug")
                _delete_link(netlink, port_name(endpoint_id))

    def _clear(self) -> None:
        failures: list[NetworkError] = []
        for name in self._namespaces.names(naming.NAMESPACE_PREFIX):
            try:
                with wrap_errors("remove the links", name):
                    if self._namespaces.exists(name):
                        with namespace_state.open_namespace(self._namespaces, name) as ns:
                            if ns.identity is None:
                                continue
                    reconcile.destroy_namespace(self._namespaces, name, self._on_step)
            except NetworkError as error:  # continue with the other networks
                failures.append(error)
        if failures:
            raise failures[0]

    @contextmanager
    def _open_namespace(
        self, operation: str, network_id: str, hints: Mapping[int, str] | None = None
    ) -> Generator[tuple[int, Netlink]]:
        """Yield the network namespace's descriptor and a netlink socket in it.

        Raises NetworkError if the namespace is missing or has another owner.
        """
        name = naming.namespace_name(network_id)
        if not self._namespaces.exists(name):
            raise errors.missing_error(operation, network_id, "namespace")
        with wrap_errors(operation, network_id, hints), self._namespaces.opened(name) as descriptor:
            with self._namespaces.entered(descriptor):
                netlink = Netlink()
            with netlink:
                loopback = links.device(netlink, LOOPBACK)
                errors.check_owner(
                    loopback.alias if loopback else "", network_id, self._namespaces.path(name)
                )
                yield descriptor, netlink


def _delete_link(netlink: Netlink, name: str) -> None:
    netlink.execute([links.delete(name)], ignore=(errno.ENODEV,))
