"""Path probes on the real kernel, with VXLAN between two nodes and a real DNS server."""

import ctypes
import fcntl
import os
import resource
import socket
import struct
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from swarmpy.adapters.dns import NetworkDnsServers
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.overlay.path_probes import KernelPathProber
from swarmpy.model.network.dataplane import TCP_PROBE, DnsAnswer, OverlayProbe
from swarmpy.ports import L2Endpoint, Link, Neighbor, NetworkError, VethPort
from tests.contracts.netlab import Lab, ip

pytestmark = pytest.mark.root

NETWORK, MTU = "net-under-trial", 1450
TIMEOUT = 5.0
SHORT = 0.7
"""Seconds to wait before concluding that there is no reply. Allows two attempts."""


class Node:
    """A node with one container on the network; both nodes have the same gateway."""

    def __init__(self, lab: Lab, number: int, folder: Path) -> None:
        folder.mkdir()
        self.directory, self.number = folder, number
        self.address = f"10.97.0.{number}"
        self.mac, self.own = f"02:00:00:00:03:0{number}", f"10.61.0.1{number}"
        self.space = lab.space(f"n{number}")
        lab.plug(self.space, "eth0", "under", f"{self.address}/24")
        self.overlay = KernelOverlay(str(folder), self.space)

    @property
    def station(self) -> L2Endpoint:
        return L2Endpoint(self.mac, self.own)

    async def begin(self, lab: Lab, other: Node) -> None:
        await self.overlay.ensure(Link(NETWORK, 5001, MTU, self.address, 4789, ("10.61.0.1/24",)))
        await self.overlay.update_neighbors(NETWORK, [Neighbor(other.mac, other.address, (other.own,))], [])
        end = await self.overlay.add_veth(VethPort("endpoint", NETWORK, self.mac, MTU))
        self.container = lab.space(f"c{self.number}")
        name, home = lab.name(self.container), lab.name(self.space)
        ip(f"-n {home} link set {end} netns {name} name eth0")
        ip(f"-n {name} address add {self.own}/24 dev eth0")
        ip(f"-n {name} link set eth0 up")

    @property
    def room(self) -> str:
        return self.overlay.namespace(NETWORK)


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Lab, Node, Node]]:
    lab = Lab()
    made: list[Node] = []
    with tempfile.TemporaryDirectory() as directory:
        try:
            lab.bridge("under")
            made += [Node(lab, number, Path(directory) / str(number)) for number in (1, 2)]
            first, second = made
            await first.begin(lab, second)
            await second.begin(lab, first)
            yield lab, first, second
        finally:
            for node in made:
                await node.overlay.clear()
                node.overlay.close()
                subprocess.run(["umount", str(node.directory)], capture_output=True, check=False)
            lab.close()


async def test_remote_container_answers_small_and_full_size_probes(
    nodes: tuple[Lab, Node, Node],
) -> None:
    lab, first, second = nodes
    trials = KernelPathProber()
    nobody = L2Endpoint("02:00:00:00:03:99", "10.61.0.99")
    for size in (TCP_PROBE, 84, MTU):
        there = [second.station, nobody]
        assert await trials.probe_overlay(first.room, first.station, there, size, SHORT) == {second.station}
        assert await trials.probe_overlay(second.room, second.station, [first.station], size, TIMEOUT) == {
            first.station
        }
    # One byte over the container's MTU gets no reply, so the size is exact.
    assert (
        await trials.probe_overlay(first.room, first.station, [second.station], MTU + 1, SHORT) == frozenset()
    )
    # The probe does not change what the bridge has learned.
    learned = ip(f"netns exec {lab.name(first.space)} nsenter --net={first.room} bridge fdb show dev vx0")
    assert first.mac not in learned


def turn_off_checksum_offload(interface: bytes) -> None:
    """Do what `ethtool -K INTERFACE tx off` does. Otherwise nobody computes or checks a sum on a veth."""
    command = ctypes.create_string_buffer(struct.pack("II", 0x17, 0))
    with socket.socket() as sock:
        fcntl.ioctl(sock, 0x8946, struct.pack("16sP16x", interface, ctypes.addressof(command)))


async def test_each_probe_of_a_round_has_its_own_result(nodes: tuple[Lab, Node, Node]) -> None:
    lab, first, second = nodes
    run_in_netns(first.space, turn_off_checksum_offload, b"eth0")
    run_in_netns(second.container, Path("/proc/sys/net/ipv4/icmp_echo_ignore_all").write_text, "1")
    syn, ping = (OverlayProbe(first.room, first.station, second.station, size) for size in (TCP_PROBE, 84))
    back = OverlayProbe(second.room, second.station, first.station, MTU)
    unsendable = OverlayProbe(lab.hub, first.station, second.station, 84)
    results = await KernelPathProber().send_probes([syn, ping, back, unsendable], SHORT)
    assert results == {syn: True, ping: False, back: True}


async def test_probe_works_with_high_descriptor_numbers(nodes: tuple[Lab, Node, Node]) -> None:
    """On a leader of a thousand nodes, sessions use all the descriptors that select(2) supports."""
    _, first, second = nodes
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as undo:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(1024):
            undo.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        found = await KernelPathProber().probe_overlay(
            first.room, first.station, [second.station], 84, TIMEOUT
        )
    assert found == {second.station}


async def test_blocked_port_wrong_entry_and_small_mtu_are_detected(nodes: tuple[Lab, Node, Node]) -> None:
    lab, first, second = nodes
    trials = KernelPathProber()
    block = "add table inet t\nadd chain inet t i { type filter hook input priority 0; }\nadd rule inet t i udp dport 4789 drop\n"
    nft = ["ip", "netns", "exec", lab.name(second.space), "nft"]
    subprocess.run([*nft, "-f", "-"], input=block, text=True, check=True)
    assert await trials.probe_overlay(first.room, first.station, [second.station], 84, SHORT) == frozenset()
    subprocess.run([*nft, "delete", "table", "inet", "t"], check=True)
    assert await trials.probe_overlay(first.room, first.station, [second.station], 84, TIMEOUT)
    entry = Neighbor(second.mac, second.address, (second.own,))
    await first.overlay.update_neighbors(NETWORK, [], [entry])
    assert await trials.probe_overlay(first.room, first.station, [second.station], 84, SHORT) == frozenset()
    await first.overlay.update_neighbors(NETWORK, [entry], [])
    ip(f"-n {lab.name(second.container)} link set eth0 mtu 1300")
    subprocess.run(["nsenter", f"--net={second.room}", "ip", "link", "set", "vx0", "mtu", "1300"], check=True)
    assert await trials.probe_overlay(first.room, first.station, [second.station], MTU, SHORT) == frozenset()
    assert await trials.probe_overlay(first.room, first.station, [second.station], 84, TIMEOUT)


async def test_namespace_without_links_is_reported(nodes: tuple[Lab, Node, Node]) -> None:
    lab, first, second = nodes
    with pytest.raises(NetworkError, match="cannot probe the network: No such device"):
        await KernelPathProber().probe_overlay(lab.hub, first.station, [second.station], 84, SHORT)
    with pytest.raises(NetworkError, match="cannot open network namespace"):
        await KernelPathProber().probe_overlay("/run/netns/none", first.station, [second.station], 84, SHORT)


async def test_only_running_dns_servers_answer(nodes: tuple[Lab, Node, Node]) -> None:
    _, first, _ = nodes
    servers, trials = NetworkDnsServers(), KernelPathProber()
    asked: list[str] = []

    def resolve(query):  # type: ignore[no-untyped-def]
        asked.append(query.name)
        return DnsAnswer(addresses=("10.61.0.11",))

    servers.set_resolver(resolve)
    try:
        await servers.serve(NETWORK, first.room, ["10.61.0.1"])
        both = ["10.61.0.1", "10.61.0.2"]
        assert await trials.probe_dns(first.room, both, "web.1.abc", SHORT) == {"10.61.0.1"}
        assert asked[0] == "web.1.abc"
        await servers.withdraw(NETWORK)
        assert await trials.probe_dns(first.room, ["10.61.0.1"], "web.1.abc", SHORT) == frozenset()
    finally:
        await servers.stop()
