"""ports.Tunnels: one WireGuard device with its addresses, routes and firewall.

Each half of the subnet has a route. That of the tunnel addresses has the cluster's MTU, so that the kernel
fragments or reports what a path would silently drop. That of the probe addresses has the device's, so that
probes can find out when a path carries more again.
"""

import errno
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import worker_thread
from swarmpy.features.wireguard.adapter import firewall
from swarmpy.features.wireguard.adapter.backend import Backend, DeviceState, PeerChange
from swarmpy.features.wireguard.adapter.kernel import KernelBackend
from swarmpy.features.wireguard.adapter.probes import EchoSocket, PlainTest
from swarmpy.features.wireguard.adapter.userspace import UserspaceBackend
from swarmpy.model.network import addressing
from swarmpy.model.network.tunnels import (
    DEFAULT_MTU,
    DEVICE,
    DevicePeer,
    Echo,
    ObservedPeer,
    ObservedTunnel,
    TunnelConfig,
    TunnelTable,
    WireGuard,
    split_endpoint,
)
from swarmpy.plan.network.host_usage import MIN_ROUTE_PREFIX
from swarmpy.ports import NetworkError

MISSING = (
    "this kernel has no WireGuard, and wireguard-go is not installed: use a kernel with the module "
    "wireguard, or install the package wireguard-go"
)
IPTABLES_INTERVAL = 10.0
"""Seconds between checks of the rules in iptables, each of which starts processes."""
_IP_MTU, _IPV6_MTU = 14, 24  # linux/in.h, linux/in6.h


class WireGuardTunnels:
    """The tunnel of the network namespace at `host`. A new device gets the first backend that exists."""

    def __init__(self, host: str = PROCESS_NETNS, backends: Sequence[Backend] = ()) -> None:
        self._host = host
        self._backends = backends or (KernelBackend(DEVICE), UserspaceBackend(DEVICE))
        self._lock = threading.Lock()
        """Held by the worker thread, which goes on when its caller is cancelled."""
        self._link: tuple[object, ...] = ()
        """What the link was last set up for."""
        self._exceptions: tuple[object, ...] = ()
        self._echoes: EchoSocket | None = None
        self._plain: PlainTest | None = None

    async def check(self, settings: WireGuard) -> None:
        """Check the host's routes and the port, and create a device on trial."""
        await self._run(self._check, settings)

    async def private_key(self) -> str:
        """Return the key of an existing device, or ""."""
        found = await self._run(self._find)
        return found[1].private_key if found else ""

    async def apply(self, table: TunnelTable) -> ObservedTunnel:
        """Create, adopt or repair the tunnel."""
        return await self._run(self._apply, table)

    async def set_endpoints(self, endpoints: Mapping[str, str]) -> None:
        """Set the endpoints of existing peers, by public key."""
        await self._run(self._set_endpoints, endpoints)

    async def clear(self) -> None:
        """Remove the device and its rules."""
        self.close()
        await self._run(self._clear)

    async def _run[T](self, job: Callable[..., T], *args: object) -> T:
        def locked() -> T:
            with self._lock:
                return run_in_netns(self._host, job, *args)

        return await worker_thread.run("the WireGuard tunnel", locked)

    # ------------------------------------------------------------ device

    def _find(self) -> tuple[Backend, DeviceState] | None:
        """Return the existing device. The kernel is asked last, because that would load its module."""
        if not _index():
            return None
        for backend in reversed(self._backends):
            if (state := backend.read()) is not None:
                return backend, state
        raise NetworkError(f"link {DEVICE} exists, but is not a WireGuard device: rename or remove it")

    def _create(self) -> tuple[Backend, DeviceState]:
        for backend in self._backends:
            if backend.create():
                return backend, DeviceState()
        raise NetworkError(MISSING)

    def _check(self, settings: WireGuard) -> None:
        self._clear()  # what an interrupted leave has left
        for route in ip_config.routes():
            subnet = route.destination
            is_specific = subnet and addressing.parse(subnet).prefixlen >= MIN_ROUTE_PREFIX
            if is_specific and addressing.overlaps(subnet, settings.subnet):
                raise NetworkError(
                    f"this host's route to {subnet} overlaps the cluster's WireGuard subnet "
                    f"{settings.subnet}: remove the route"
                )
        _check_port(settings.port)
        self._create()
        _delete_link()

    def _apply(self, table: TunnelTable) -> ObservedTunnel:
        config = table.config
        port = table.config.settings.port
        firewall.ensure(config)
        backend, state = self._find() or self._create()
        if (state.private_key, state.port) != (table.private_key, port):
            if state.port != port:
                _check_port(port)
            backend.configure(table.private_key, port)
        self._ensure_link(config)
        if changes := list(_peer_changes(state.peers, table.peers)):
            backend.change_peers(changes)
            state = backend.read() or DeviceState()
        if config.is_relay:  # only for packets from this device
            ip_config.write_sysctl(f"ipv4/conf/{DEVICE}/forwarding", "1")
        if (exceptions := (config.is_relay, time.monotonic() // IPTABLES_INTERVAL)) != self._exceptions:
            firewall.set_exceptions(receive=True, relay=config.is_relay)
            self._exceptions = exceptions
        return ObservedTunnel(backend.name, state.peers)

    def _ensure_link(self, config: TunnelConfig) -> None:
        index = _index()
        own = (config.address, config.probe_address)
        low, high = map(str, addressing.parse(config.settings.subnet).subnets())
        wanted = (index, own, low, config.mtu)
        routed = {(one.destination, one.source) for one in ip_config.routes() if one.link == index}
        if wanted == self._link and routed >= set(zip((low, high), own, strict=True)):
            return
        present = {one.address: one.prefix for one in ip_config.addresses() if one.link == index}
        with iproute(f"set up the WireGuard device {DEVICE}") as ip:
            ip.link("set", index=index, mtu=max(config.mtu, DEFAULT_MTU), state="up")
            for address in present.keys() - {*own}:
                if ":" not in address:
                    ip.addr("del", index=index, address=address, prefixlen=present[address])
            for address in {*own} - present.keys():
                ip.addr("add", index=index, address=address, prefixlen=32)
            ip.route("replace", dst=low, oif=index, prefsrc=config.address, metrics={"mtu": config.mtu})
            ip.route("replace", dst=high, oif=index, prefsrc=config.probe_address)
        self._link = wanted

    def _set_endpoints(self, endpoints: Mapping[str, str]) -> None:
        if found := self._find():
            backend, state = found
            backend.change_peers(
                [PeerChange(key, one) for key, one in endpoints.items() if key in state.peers]
            )

    def _clear(self) -> None:
        _delete_link()
        self._exceptions = ()
        firewall.remove()
        firewall.set_exceptions(receive=False, relay=False)

    # ------------------------------------------------------------ probes

    def _open[T](self, make: Callable[..., T], *args: object) -> T:
        return make(*args) if self._host == PROCESS_NETNS else run_in_netns(self._host, make, *args)

    def link_mtu(self, endpoint: str) -> int:
        """Look up the route to an endpoint. This sends nothing."""
        with suppress(OSError, ValueError):
            host, port = split_endpoint(endpoint)
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            option = (socket.IPPROTO_IPV6, _IPV6_MTU) if ":" in host else (socket.IPPROTO_IP, _IP_MTU)
            with self._open(socket.socket, family, socket.SOCK_DGRAM) as probe:
                probe.connect((host, port))
                return probe.getsockopt(*option)
        return 0

    def send_echoes(self, echoes: Collection[Echo]) -> None:
        """Send ICMP echo requests through the tunnel."""
        with suppress(OSError):
            self._echoes = self._echoes or self._open(EchoSocket)
            self._echoes.send(echoes)

    def take_replies(self) -> dict[Echo, float]:
        """Return the requests that were answered since the last call."""
        return self._echoes.take_replies() if self._echoes else {}

    def test_plain(self, local: str, peers: Collection[str], port: int) -> set[str]:
        """Exchange test datagrams outside the tunnel."""
        if self._plain is None or self._plain.local != local:
            self.end_plain_test()
            try:
                self._plain = self._open(PlainTest, local)
            except OSError as error:
                raise NetworkError(f"cannot test the plain underlay from {local}: {error.strerror}") from None
        return self._plain.exchange(peers, port)

    def end_plain_test(self) -> None:
        """Release the probe port."""
        if self._plain is not None:
            self._plain.close()
            self._plain = None

    def close(self) -> None:
        """Close all sockets."""
        self.end_plain_test()
        if self._echoes is not None:
            self._echoes.close()
            self._echoes = None


def _peer_changes(current: Mapping[str, ObservedPeer], wanted: Sequence[DevicePeer]) -> Iterator[PeerChange]:
    """Yield the changes. An address moves by being added to its new peer, so it is never without one."""
    assigned = {address for peer in wanted for address in peer.addresses}
    for peer in wanted:
        seen = current.get(peer.public_key, ObservedPeer())
        endpoint = "" if seen.endpoint else peer.endpoint
        has_surplus = bool(seen.addresses - assigned)
        if endpoint or has_surplus or peer.addresses - seen.addresses:
            yield PeerChange(peer.public_key, endpoint, peer.addresses, replace=has_surplus)
    for key in sorted(current.keys() - {peer.public_key for peer in wanted}):
        yield PeerChange(key, remove=True)


def _index() -> int:
    try:
        return socket.if_nametoindex(DEVICE)
    except OSError:
        return 0


def _delete_link() -> None:
    if index := _index():
        with iproute(f"remove the WireGuard device {DEVICE}", ignore=(errno.ENODEV,)) as ip:
            ip.link("del", index=index)


def _check_port(port: int) -> None:
    """Fail early: a device whose port is taken only stays silent."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(("", port))
    except OSError as error:
        raise NetworkError(
            f"cannot use UDP port {port} for WireGuard: {error.strerror}. Move the program or VPN that has "
            "it to another port, or set the cluster up with another --wireguard-port"
        ) from None
