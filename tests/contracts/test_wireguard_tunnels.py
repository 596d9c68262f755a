"""Contract tests for ports.Tunnels, with namespaces as nodes. Both backends run them: see wireguard_lab.py.

Three nodes share a LAN with an outsider, which is also their default gateway.
"""

import asyncio
import os
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress

import pytest
from msgspec.structs import replace

from swarmpy.adapters.linux.ipsec import KernelIpsec
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftFirewall, libnftables
from swarmpy.features.wireguard import pki as tunnel_keys
from swarmpy.features.wireguard.adapter.tunnels import WireGuardTunnels
from swarmpy.model import drbd
from swarmpy.model.network.dataplane import IpsecKey, IpsecTable
from swarmpy.model.network.tunnels import DEVICE, DevicePeer, Echo, TunnelConfig, TunnelTable, WireGuard
from swarmpy.ports import FirewallTable, NetworkError
from tests.contracts.netlab import ip
from tests.contracts.wireguard_lab import BACKEND, TunnelLab

pytestmark = pytest.mark.wireguard

SETTINGS = WireGuard(subnet="198.19.0.0/20", active=True)
VXLAN, PROBES, OTHER_PORT = 4789, 7946, 2222


class Host:
    def __init__(self, lab: TunnelLab, number: int) -> None:
        self.lab, self.space, self.lan = lab, lab.space(f"n{number}"), f"10.99.0.{number}"
        lab.plug(self.space, "eth0", "lan", f"{self.lan}/24")
        self.ip("route add default via 10.99.0.254")
        self.address, self.probe_address = f"198.19.0.{number}", f"198.19.8.{number}"
        self.key, self.port = tunnel_keys.generate(os.urandom), lab.tunnels(self.space)
        self.config = TunnelConfig(
            settings=SETTINGS, address=self.address, probe_address=self.probe_address, data_path_port=VXLAN
        )

    def ip(self, command: str) -> str:
        return ip(f"-n {self.lab.name(self.space)} {command}")

    @property
    def public_key(self) -> str:
        return tunnel_keys.public_key(self.key)

    def as_peer(self, *relayed: Host, direct: bool = True, dial: bool = True) -> DevicePeer:
        addresses = {self.probe_address, *(one.address for one in relayed), *[self.address] * direct}
        return DevicePeer(
            self.public_key, frozenset(addresses), f"{self.lan}:{SETTINGS.port}" if dial else ""
        )

    async def apply(self, *peers: DevicePeer):
        return await self.port.apply(TunnelTable(self.config, self.key, peers))

    async def answered(self, *echoes: Echo) -> set[Echo]:
        """Repeat the requests until the last one is answered, and return those that were."""
        self.port.take_replies()
        seen = {}
        async with asyncio.timeout(60):
            while echoes[-1] not in seen:
                self.port.send_echoes(echoes)
                await asyncio.sleep(0.05)
                seen |= self.port.take_replies()
        assert all(rtt >= 0 for rtt in seen.values())
        return set(seen) & set(echoes)

    async def reach(self, other: Host) -> None:
        await self.answered(Echo(other.address, 64))


class Net:
    def __init__(self, lab: TunnelLab) -> None:
        lab.bridge("lan")
        self.lab, self.outsider = lab, lab.space("out")
        lab.plug(self.outsider, "eth0", "lan", "10.99.0.254/24")
        self.a, self.b, self.c = (Host(lab, number) for number in (1, 2, 3))

    async def pair(self) -> tuple[Host, Host]:
        await self.b.apply(self.a.as_peer(dial=False))
        await self.a.apply(self.b.as_peer())
        await self.a.reach(self.b)
        return self.a, self.b


@pytest.fixture
async def net() -> AsyncIterator[Net]:
    lab = TunnelLab()
    try:
        yield Net(lab)
    finally:
        await lab.aclose()


@contextmanager
def udp(space: str, port: int = 0) -> Iterator[socket.socket]:
    with run_in_netns(space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as made:
        made.bind(("", port))
        made.settimeout(30)
        yield made


@contextmanager
def capture(space: str) -> Iterator[socket.socket]:
    def make() -> socket.socket:
        made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(3))
        made.bind(("eth0", 3))
        return made

    with run_in_netns(space, make) as made:
        yield made


def drain(source: socket.socket) -> bytes:
    source.setblocking(False)
    data = b""
    with suppress(BlockingIOError):
        while True:
            data += source.recv(65536)
    return data


async def test_traffic_is_encrypted_and_endpoints_are_learned(net: Net) -> None:
    a, b = await net.pair()
    with capture(b.space) as wire, udp(b.space, VXLAN) as server, udp(a.space) as client:
        client.sendto(b"a secret" * 100, (b.address, VXLAN))
        data, (source, _) = server.recvfrom(2000)
        seen = drain(wire)
    assert (data, source) == (b"a secret" * 100, a.address)
    assert len(seen) > 800
    assert b"a secret" not in seen
    observed = await b.apply(a.as_peer(dial=False))
    peer = observed.peers[a.public_key]
    assert (observed.backend, peer.endpoint) == (BACKEND, f"{a.lan}:{SETTINGS.port}")
    assert peer.addresses == {a.address, a.probe_address}
    assert 0 < peer.handshake <= time.time()


async def test_a_new_daemon_adopts_the_device_with_its_sessions(net: Net) -> None:
    a, b = await net.pair()
    before, index = await a.apply(b.as_peer()), a.ip(f"-o link show {DEVICE}")
    a.port.close()
    await b.reach(a)  # no daemon is needed for that
    a.port = net.lab.tunnels(a.space)
    assert await a.port.private_key() == a.key
    assert await a.apply(b.as_peer()._replace(endpoint="10.99.0.77:1")) == before
    assert a.ip(f"-o link show {DEVICE}") == index


@pytest.mark.parametrize("damage", [f"link del {DEVICE}", f"link set {DEVICE} down", f"addr flush {DEVICE}"])
async def test_drift_is_repaired(net: Net, damage: str) -> None:
    a, b = await net.pair()
    a.ip(damage)
    run_in_netns(a.space, libnftables.run, "flush ruleset")
    async with asyncio.timeout(60):
        while True:
            with suppress(NetworkError):  # wireguard-go may still be exiting
                await a.apply(b.as_peer())
                break
    await a.reach(b)
    assert "chain admitted" in run_in_netns(a.space, libnftables.run, "list ruleset")


async def test_keys_endpoints_and_peers_change(net: Net) -> None:
    a, b = await net.pair()
    b.key = tunnel_keys.generate(os.urandom)
    await b.apply(a.as_peer())
    assert list((await a.apply(b.as_peer())).peers) == [b.public_key]
    await a.reach(b)
    assert (await b.apply()).peers == {}
    await a.port.set_endpoints({b.public_key: "[fd99::2]:7", net.c.public_key: "10.99.0.3:7"})
    assert {key: one.endpoint for key, one in (await a.apply(b.as_peer())).peers.items()} == {
        b.public_key: "[fd99::2]:7"
    }


async def test_many_peers_are_read_back(net: Net) -> None:
    keys = [tunnel_keys.public_key(tunnel_keys.generate(os.urandom)) for _ in range(60)]
    peers = [
        DevicePeer(key, frozenset(f"198.19.{high}.{100 + number}" for high in range(16)), "")
        for number, key in enumerate(keys)
    ]
    observed = await net.a.apply(*peers)
    assert {key: one.addresses for key, one in observed.peers.items()} == {one[0]: one[1] for one in peers}


async def test_a_relay_forwards_despite_the_other_firewalls(net: Net) -> None:
    a, b, relay = net.a, net.b, net.c
    for space, policy in ((relay.space, "-P FORWARD DROP"), (b.space, "-A INPUT ! -i eth0 -j DROP")):
        subprocess.run(["ip", "netns", "exec", net.lab.name(space), "iptables", *policy.split()], check=True)
    await NftFirewall(relay.space).apply(FirewallTable(relay.address, VXLAN, 0, (b.address,)))
    await relay.apply(a.as_peer(dial=False), b.as_peer(dial=False))
    await b.apply(relay.as_peer(a), a.as_peer(direct=False, dial=False))
    await a.apply(relay.as_peer(b), b.as_peer(direct=False))
    await b.reach(relay)
    await a.reach(relay)
    assert Echo(b.address, 64) not in await a.answered(Echo(b.address, 64), Echo(b.probe_address, 64))
    relay.config = replace(relay.config, is_relay=True)
    await relay.apply(a.as_peer(), b.as_peer())
    await a.reach(b)
    with udp(b.space, VXLAN) as server, udp(a.space) as client:
        client.sendto(b"relayed", (b.address, VXLAN))
        assert server.recv(100) == b"relayed"
    direct = await a.apply(relay.as_peer(), b.as_peer())
    assert direct.peers[relay.public_key].addresses == {relay.address, relay.probe_address}
    await a.apply(relay.as_peer(b), b.as_peer(direct=False))
    removed = await a.apply(relay.as_peer())
    assert removed.peers[relay.public_key].addresses == {relay.address, relay.probe_address}


async def test_the_tunnel_carries_only_cluster_traffic(net: Net) -> None:
    a, b = await net.pair()
    with run_in_netns(b.space, socket.create_server, ("", OTHER_PORT)), pytest.raises(ConnectionRefusedError):
        run_in_netns(a.space, socket.create_connection, (b.address, OTHER_PORT), 30)
    with udp(b.space, OTHER_PORT) as other, udp(b.space, PROBES) as probes, udp(a.space) as client:
        client.sendto(b"other", (b.address, OTHER_PORT))
        client.sendto(b"probe", (b.address, PROBES))
        assert (probes.recv(100), drain(other)) == (b"probe", b"")


async def test_the_tunnel_carries_replicated_volumes(net: Net) -> None:
    a, b = await net.pair()
    for port in (drbd.PORTS[0], drbd.PORTS[-1]):
        with (
            run_in_netns(b.space, socket.create_server, (b.address, port)) as server,
            run_in_netns(a.space, socket.create_connection, (b.address, port), 30) as client,
            server.accept()[0] as accepted,
        ):
            accepted.sendall(b"block")
            assert client.recv(100) == b"block"


if BACKEND == "kernel":  # the kernels that need wireguard-go tend to lack IPsec too

    async def test_encrypted_networks_work_inside_the_tunnel(net: Net) -> None:
        a, b = await net.pair()
        for host, peer in ((a, b), (b, a)):
            table = IpsecTable(
                host.address, VXLAN + 1, (peer.address,), sending=1, secrets=(IpsecKey(1, bytes(32)),)
            )
            await KernelIpsec(host.space).apply(table)
        with udp(b.space, VXLAN + 1) as server, udp(a.space) as client:
            client.sendto(b"twice", (b.address, VXLAN + 1))
            assert server.recv(100) == b"twice"


async def test_no_cleartext_is_accepted(net: Net) -> None:
    a, b = await net.pair()
    ip(f"-n {net.lab.name(net.outsider)} route add {SETTINGS.subnet} via {b.lan}")
    with udp(b.space, VXLAN) as vxlan, udp(b.space, PROBES) as probes, udp(net.outsider) as outsider:
        for target in ((b.lan, VXLAN), (b.address, VXLAN), (b.address, PROBES)):
            outsider.sendto(b"refused", target)
        outsider.sendto(b"last", (b.lan, PROBES))
        assert (probes.recv(100), drain(vxlan)) == (b"last", b"")
        await a.reach(b)


async def test_no_cleartext_is_sent_without_a_device(net: Net) -> None:
    a, b = net.a, net.b
    with pytest.raises(NetworkError, match="install the package wireguard-go"):
        await WireGuardTunnels(a.space, [Missing()]).apply(TunnelTable(a.config, a.key))
    with udp(a.space) as client:
        for target in ((b.address, VXLAN), (b.address, PROBES), (b.lan, VXLAN), (b.lan, VXLAN + 1)):
            with pytest.raises(PermissionError):
                client.sendto(b"cleartext", target)


class Missing:
    def create(self) -> bool:
        return False


async def test_probes_exceed_the_clusters_mtu_and_traffic_is_fragmented_to_it(net: Net) -> None:
    net.a.config, net.b.config = (replace(one.config, mtu=1104) for one in (net.a, net.b))
    a, b = await net.pair()
    await a.answered(Echo(b.probe_address, 1420))
    drop = (
        "table inet path { chain c { type filter hook prerouting priority -500; meta length > 1180 drop; }; }"
    )
    run_in_netns(b.space, libnftables.run, drop)
    fits, too_large = Echo(b.probe_address, 1120), Echo(b.probe_address, 1136)
    assert await a.answered(too_large, fits) == {fits}
    with udp(b.space, VXLAN) as server, udp(a.space) as client:
        client.sendto(bytes(1472), (b.address, VXLAN))
        assert len(server.recv(2000)) == 1472
    a.ip("link set eth0 mtu 1280")
    assert (a.port.link_mtu(f"{b.lan}:1"), a.port.link_mtu("")) == (1280, 0)


async def test_the_plain_underlay_is_tested_on_both_ports(net: Net) -> None:
    a, b, blocked = hosts = net.a, net.b, net.c
    drop = f"table inet cloud {{ chain c {{ type filter hook postrouting priority 0; udp dport {VXLAN} drop; }}; }}"
    run_in_netns(blocked.space, libnftables.run, drop)
    for host in hosts:
        host.config = replace(host.config, plain_address=host.lan)
        await host.apply()
    addresses = [one.lan for one in hosts]
    async with asyncio.timeout(60):
        while len(blocked.port.test_plain(blocked.lan, addresses[:2], VXLAN)) < 2:
            b.port.test_plain(b.lan, [a.lan, blocked.lan], VXLAN)
            a.port.test_plain(a.lan, addresses[1:], VXLAN)
            await asyncio.sleep(0.05)
        b.port.test_plain(b.lan, [a.lan], VXLAN)
        while not (heard := a.port.test_plain(a.lan, addresses[1:], VXLAN)):
            await asyncio.sleep(0.05)
    assert heard == {b.lan}


async def test_check_and_clear_leave_nothing(net: Net) -> None:
    a = net.a
    await a.port.check(SETTINGS)
    with udp(a.space, SETTINGS.port), pytest.raises(NetworkError, match="cannot use UDP port 51820"):
        await a.port.check(SETTINGS)
    with pytest.raises(NetworkError, match=r"route to 10\.99\.0\.0/24 overlaps"):
        await a.port.check(replace(SETTINGS, subnet="10.99.0.0/20"))
    a.config = replace(a.config, is_relay=True)
    await a.apply(net.b.as_peer())
    await a.port.clear()
    assert DEVICE not in a.ip("link") + run_in_netns(a.space, libnftables.run, "list ruleset")
    assert await a.port.private_key() == ""
