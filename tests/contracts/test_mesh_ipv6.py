"""IPv6 contract tests for ports.RoutingMesh and the return path of ports.Balancer, on the real kernel.

The topology follows test_mesh.py. One backend has an IPv6 default route and the other, like most containers,
has none. A remote client sits behind a router and a link with a small MTU.
"""

import errno
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, NftMesh, libnftables
from swarmpy.ports import MeshPort
from tests.contracts.mesh_ipv6_lab import (
    BACKENDS,
    FAR,
    LONG,
    LOOP,
    NO_BACKENDS_PORT,
    OLD,
    ONE,
    OUTSIDE,
    PORT,
    ROUTER,
    SECOND,
    SNAT,
    build_lab,
    forwarding,
    read,
    repair,
    returns,
    run_in,
)
from tests.contracts.netlab import Lab, call, connect, exchange, ip, udp_socket

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with build_lab() as made:
        yield made


@pytest.fixture
async def mesh(lab: Lab) -> Lab:
    await repair(lab)
    return lab


def answers(lab: Lab, space: str, address: str, port: int = PORT) -> None:
    """Assert that every backend answers, in round-robin order."""
    seen = [call(space, address, port) for _ in range(4)]
    assert Counter(who for who, _ in seen) == dict.fromkeys(BACKENDS, 2)


def query_udp(space: str, address: str) -> tuple[str, ...]:
    with udp_socket(space, address, PORT) as made:
        made.send(b"x")
        return tuple(made.recv(100).decode().split())


async def test_every_node_answers_and_preserves_client_address(mesh: Lab) -> None:
    for node in mesh.nodes:
        seen = [call(mesh.outside, node.address, PORT) for _ in range(4)]
        assert Counter(seen) == dict.fromkeys(((backend, OUTSIDE) for backend in BACKENDS), 2)
        assert {query_udp(mesh.outside, node.address) for _ in range(4)} == {
            (backend, OUTSIDE) for backend in BACKENDS
        }
        old = [call(mesh.outside, node.address.replace("2001:db8::", "10.99.0."), PORT) for _ in range(2)]
        assert {who for who, _ in old} == set(OLD)


async def test_from_the_node_itself(mesh: Lab) -> None:
    for node in mesh.nodes:
        for address in ("::1", node.address):
            seen = [call(node.space, address, PORT) for _ in range(2)]
            assert {who for who, _ in seen} == set(BACKENDS)
            assert {source for _, source in seen} == {node.own}
            assert query_udp(node.space, address)[1] == node.own


async def test_from_one_node_to_another(mesh: Lab) -> None:
    _, one, other = mesh.nodes
    assert {call(one.space, other.address, PORT)[1] for _ in range(2)} == {one.address}


async def test_from_a_container_of_the_node(mesh: Lab) -> None:
    """The container's IPv6 default route is via the node. It connects to that node and to another."""
    node, other = mesh.nodes[0], mesh.nodes[1]
    space = mesh.space("client")
    ip(f"-n {node.name} link add br-c type bridge")
    ip(f"-n {node.name} link set br-c up")
    ip(f"-n {node.name} address add fd77::1/64 dev br-c nodad")
    ip(f"-n {node.name} link add c0 type veth peer name eth0 netns {mesh.name(space)}")
    ip(f"-n {node.name} link set c0 master br-c up")
    ip(f"-n {mesh.name(space)} address add fd77::2/64 dev eth0 nodad")
    ip(f"-n {mesh.name(space)} link set eth0 up")
    ip(f"-n {mesh.name(space)} route add default via fd77::1")
    try:
        await node.mesh.apply(node.table, None)
        assert {call(space, node.address, PORT) for _ in range(2)} == {
            (backend, "fd77::2") for backend in BACKENDS
        }
        # Links created later do not accept router advertisements.
        assert run_in_netns(node.space, read, "/proc/sys/net/ipv6/conf/br-c/accept_ra") == "1"
        with pytest.raises(TimeoutError):
            call(space, other.address, PORT, timeout=1)  # the node does not forward for it
    finally:
        ip(f"-n {node.name} link del c0")
        ip(f"-n {node.name} link del br-c")


async def test_same_client_address_and_port_through_every_node(mesh: Lab) -> None:
    for node in mesh.nodes:
        ports = tuple(replace(port, backends=BACKENDS[:1]) for port in node.table.ports)
        await node.mesh.apply(replace(node.table, ports=ports), node.table)
    opened = [connect(mesh.outside, node.address, PORT, source=(OUTSIDE, 45557)) for node in mesh.nodes]
    try:
        assert [(who, seen) for _, who, seen in opened] == [(BACKENDS[0], OUTSIDE)] * 3
        assert [exchange(connection) for connection, *_ in opened] == [BACKENDS[0]] * 3
    finally:
        for connection, *_ in opened:
            connection.close()


async def test_port_bind_addresses(mesh: Lab) -> None:
    first = mesh.nodes[0]
    assert call(mesh.outside, first.address, SNAT)[1] == first.own
    assert call(mesh.outside, SECOND, ONE)[1] == OUTSIDE
    assert call(first.space, "::1", LOOP)[1] == first.own
    for space, address, port in (
        (mesh.outside, first.address, ONE), (first.space, "::1", ONE), (mesh.outside, first.address, LOOP),
        (mesh.outside, first.address, NO_BACKENDS_PORT), (mesh.outside, first.address, PORT + 99),
    ):  # fmt: skip
        with pytest.raises(ConnectionRefusedError):
            call(space, address, port, timeout=1)
    assert call(mesh.outside, "10.99.0.1", NO_BACKENDS_PORT)[0] in OLD


async def test_return_path_works_with_ipvs_marks(mesh: Lab) -> None:
    for number, space in enumerate(mesh.backends):
        await NftBalancer().clear(space)
        marks, table = NftMarker(), returns(mesh, number)
        run_in_netns(space, lambda: marks.write(space, table, {}, marks.read(space)))  # noqa: B023  called immediately
    for node in mesh.nodes:
        answers(mesh, mesh.outside, node.address)
        assert query_udp(mesh.outside, node.address)[1] == OUTSIDE
    for space in mesh.backends:
        run_in_netns(space, NftMarker().clear, space)


async def test_path_mtu_discovery_through_mesh(mesh: Lab) -> None:
    """Packet Too Big from the router reaches the backend, and from the ingress network reaches the client."""
    node = mesh.nodes[1]
    wide = (*node.table.ports[:-1], MeshPort("tcp", NO_BACKENDS_PORT, 81, BACKENDS))
    await node.mesh.apply(replace(node.table, ports=wide), node.table)
    for _ in BACKENDS:
        assert run_in_netns(mesh.far, read_all, node.address, NO_BACKENDS_PORT) == len(f"{LONG} {FAR}\n")
    with udp_socket(mesh.outside, node.address, PORT) as made:
        assert made.getsockopt(socket.IPPROTO_IPV6, 24) == 1500  # IPV6_MTU
        made.setsockopt(socket.IPPROTO_IPV6, 62, 1)  # IPV6_DONTFRAG
        made.send(b"x" * 1452)
        with pytest.raises(OSError, match="too long"):
            made.recv(100)
        made.setsockopt(socket.IPPROTO_IPV6, 62, 0)
        assert made.getsockopt(socket.IPPROTO_IPV6, 24) == 1450
        made.send(b"x" * 1452)
        assert made.recv(100).decode().split()[1] == OUTSIDE


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6], ids=["IPv4", "IPv6"])
async def test_large_request_reaches_a_container_with_a_smaller_mtu(mesh: Lab, family: int) -> None:
    """A container keeps its MTU when the network's changes, and the bridge silently drops larger frames."""
    address = mesh.nodes[1].address if family == socket.AF_INET6 else "10.99.0.2"
    for space in mesh.backends:
        ip(f"-n {mesh.name(space)} link set ing0 mtu 1370")
    try:
        for _ in BACKENDS:
            connection, backend, _ = connect(mesh.outside, address, PORT)
            with connection:
                # Exactly one full segment: several would travel as a GSO packet, which no MTU stops.
                connection.sendall(b"x" * connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG))
                assert connection.recv(100).decode().split()[0] == backend
    finally:
        for space in mesh.backends:
            ip(f"-n {mesh.name(space)} link set ing0 mtu 1450")


def read_all(address: str, port: int) -> int:
    with socket.create_connection((address, port), timeout=5) as made:
        count = 0
        while count < len(LONG):
            count += len(made.recv(1 << 16))
        return count


# ---------------------------------------------------------------- the fallback route is only for replies


async def test_container_without_default_route_fails_immediately(mesh: Lab) -> None:
    alone, served = mesh.backends
    with pytest.raises(OSError, match="unreachable") as refused:
        call(alone, OUTSIDE, 9000, timeout=5)
    assert refused.value.errno == errno.ENETUNREACH
    with udp_socket(alone, OUTSIDE, 9000) as made, pytest.raises(PermissionError):
        made.send(b"x")
    # A container that has a default route can still use it.
    mesh.plug(space := mesh.space("gate"), "eth0", "out", "fd18::1/64", "2001:db8:99::1/64")
    mesh.server.listen(space, "gate", 9000, family=socket.AF_INET6)
    assert call(served, "2001:db8:99::1", 9000) == ("gate", "fd18::3")


async def test_container_cannot_use_node_as_gateway(mesh: Lab) -> None:
    # Skip the first node: the container's own rules reject that route before the node could.
    node, backend = mesh.nodes[1], mesh.backends[0]
    mesh.server.listen(mesh.outside, "outside", 9000, family=socket.AF_INET6)
    ip(f"-n {mesh.name(backend)} route add {OUTSIDE}/128 via {node.own}")
    try:
        with pytest.raises(TimeoutError):
            call(backend, OUTSIDE, 9000, timeout=1)
    finally:
        ip(f"-n {mesh.name(backend)} route del {OUTSIDE}/128")


async def test_container_with_ipv6_disabled_uses_ipv4(mesh: Lab) -> None:
    balancer, backend, wanted = NftBalancer(), mesh.backends[0], returns(mesh, 0)
    run_in(mesh, backend, "sysctl -qw net.ipv6.conf.ing0.disable_ipv6=1")
    try:
        assert await balancer.observe(backend) == ""
        print_of = await balancer.apply(backend, wanted, wanted)
        assert await balancer.observe(backend) == print_of
        assert {call(mesh.outside, "10.99.0.1", PORT)[0] for _ in range(2)} == set(OLD)
    finally:
        run_in(mesh, backend, "sysctl -qw net.ipv6.conf.ing0.disable_ipv6=0")
        ip(f"-n {mesh.name(backend)} address add {BACKENDS[0]}/64 dev ing0 nodad")
    assert await balancer.observe(backend) == ""
    await balancer.apply(backend, wanted, wanted)
    answers(mesh, mesh.outside, mesh.nodes[0].address)


# ---------------------------------------------------------------- the host


async def test_ipv4_only_network_leaves_ipv6_untouched(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    ports = tuple(replace(port, backends=OLD) for port in node.table.ports)
    await node.mesh.apply(replace(node.table, addresses=(node.old,), ports=ports), None)
    for space, address in ((mesh.outside, node.address), (node.space, "::1")):
        with pytest.raises(ConnectionRefusedError):
            call(space, address, PORT, timeout=1)
    assert call(mesh.outside, "10.99.0.1", PORT)[0] in OLD
    assert forwarding(mesh, node) == "0"
    assert ip(f"-n {node.name} -6 address show dev gwi scope global") == ""


async def test_ipv6_is_published_once_host_has_an_address(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    for address in (node.address, SECOND):
        ip(f"-n {node.name} address del {address}/64 dev eth0")
    try:
        print_of = await node.mesh.apply(node.table, None)
        assert forwarding(mesh, node) == "0"
        assert await node.mesh.observe() == print_of
        assert call(mesh.outside, "10.99.0.1", PORT)[0] in OLD
    finally:
        for address in (node.address, SECOND):
            ip(f"-n {node.name} address add {address}/64 dev eth0 nodad")
        ip(f"-n {node.name} route replace 2001:db8:f::/64 via {ROUTER}")
    assert await node.mesh.observe() == ""
    await node.mesh.apply(node.table, node.table)
    answers(mesh, mesh.outside, node.address)


async def test_non_forwarding_host_forwards_only_mesh_traffic(mesh: Lab) -> None:
    node = mesh.nodes[0]
    ip(f"-n {mesh.name(mesh.outside)} route add 2001:db8:f::/64 via {node.address}")
    mesh.server.listen(mesh.far, "far", 9001, family=socket.AF_INET6)
    run_in(mesh, mesh.far, "ip route add 2001:db8::200/128 via 2001:db8:f::1")
    try:
        assert forwarding(mesh, node) == "1"
        with pytest.raises(TimeoutError):
            call(mesh.outside, FAR, 9001, timeout=1)
        # The restriction survives a daemon restart and a ruleset flush.
        node.mesh = NftMesh(lambda network_id: node.ingress, node.space)
        await node.mesh.apply(node.table, None)
        run_in(mesh, node.space, "nft flush ruleset")
        await node.mesh.apply(node.table, node.table)
        with pytest.raises(TimeoutError):
            call(mesh.outside, FAR, 9001, timeout=1)
        await node.mesh.clear()
        assert forwarding(mesh, node) == "0"
        # A host that was already forwarding continues to, even after the mesh is removed.
        run_in(mesh, node.space, "sysctl -qw net.ipv6.conf.all.forwarding=1")
        await node.mesh.apply(node.table, None)
        assert call(mesh.outside, FAR, 9001) == ("far", OUTSIDE)
        await node.mesh.clear()
        assert forwarding(mesh, node) == "1"
    finally:
        ip(f"-n {mesh.name(mesh.outside)} route del 2001:db8:f::/64")
        run_in(mesh, node.space, "sysctl -qw net.ipv6.conf.all.forwarding=0")


@pytest.mark.parametrize(("bridge", "reached"), [("br-5f0e2d9c1a7b", True), ("br-lan", False)])
async def test_engine_rules_control_traffic_to_engine_bridges(mesh: Lab, bridge: str, reached: bool) -> None:
    """As with gateway_mode_ipv6=routed. Traffic to other bridges stays blocked."""
    node, container, outside = mesh.nodes[0], mesh.space(bridge[3:6]), mesh.name(mesh.outside)
    ip(f"-n {node.name} link add {bridge} type bridge")
    try:
        ip(f"-n {node.name} link add routed type veth peer name eth0 netns {mesh.name(container)}")
        ip(f"-n {node.name} link set routed master {bridge} up")
        for space, link, address in (
            (node.name, bridge, "2001:db8:7::1"),
            (mesh.name(container), "eth0", "2001:db8:7::2"),
        ):
            ip(f"-n {space} address add {address}/64 dev {link} nodad")
            ip(f"-n {space} address add fe80::{address[-1]}/64 dev {link} nodad")
            ip(f"-n {space} link set {link} up")
        ip(f"-n {mesh.name(container)} route add default via 2001:db8:7::1")
        ip(f"-n {outside} route replace 2001:db8:7::/64 via {node.address}")
        mesh.server.listen(container, "routed", 80, family=socket.AF_INET6)
        if reached:
            assert call(mesh.outside, "2001:db8:7::2", 80) == ("routed", OUTSIDE)
        else:
            with pytest.raises(TimeoutError):
                call(mesh.outside, "2001:db8:7::2", 80, timeout=1)
    finally:
        ip(f"-n {node.name} link del routed")
        ip(f"-n {node.name} link del {bridge}")


async def test_engine_networks_keep_outbound_access(mesh: Lab) -> None:
    """Networks created after the mesh enabled forwarding need outbound IPv6 too."""
    node, container = mesh.nodes[0], mesh.space("plain")
    ip(f"-n {node.name} link add docker9 type bridge")
    ip(f"-n {node.name} address add 2001:db8:9::1/64 dev docker9 nodad")
    ip(f"-n {node.name} link set docker9 up")
    ip(f"-n {node.name} link add v9 type veth peer name eth0 netns {mesh.name(container)}")
    ip(f"-n {node.name} link set v9 master docker9 up")
    ip(f"-n {mesh.name(container)} address add 2001:db8:9::2/64 dev eth0 nodad")
    ip(f"-n {mesh.name(container)} link set eth0 up")
    ip(f"-n {mesh.name(container)} route add default via 2001:db8:9::1")
    ip(f"-n {mesh.name(mesh.outside)} route add 2001:db8:9::/64 via {node.address}")
    mesh.server.listen(mesh.outside, "outside", 9002, family=socket.AF_INET6)
    mesh.server.listen(container, "inside", 9002, family=socket.AF_INET6)
    try:
        assert call(container, OUTSIDE, 9002) == ("outside", "2001:db8:9::2")
        with pytest.raises(TimeoutError):
            call(mesh.outside, "2001:db8:9::2", 9002, timeout=1)
        published = "tcp dport 9003 dnat to [2001:db8:9::2]:9002"  # as the Engine does for `docker run -p`
        rules = (
            f"table ip6 docker9 {{ chain in {{ type nat hook prerouting priority -100; {published}; }}; }}"
        )
        run_in(mesh, node.space, f"nft {rules}")
        assert call(mesh.outside, node.address, 9003) == ("inside", OUTSIDE)
        run_in(mesh, node.space, "nft delete table ip6 docker9")
        await node.mesh.clear()
        assert forwarding(mesh, node) == "1", "others need it"
    finally:
        ip(f"-n {node.name} link del docker9")
        ip(f"-n {mesh.name(mesh.outside)} route del 2001:db8:9::/64")
        run_in(mesh, node.space, "sysctl -qw net.ipv6.conf.all.forwarding=0")


async def test_a_default_route_from_router_advertisements_stays(mesh: Lab) -> None:
    node = mesh.nodes[2]
    await node.mesh.clear()
    setting = "/proc/sys/net/ipv6/conf/eth0/accept_ra"
    run_in(mesh, node.space, "sysctl -qw net.ipv6.conf.eth0.accept_ra=1")
    ip(f"-n {node.name} route add default via {ROUTER} proto ra")
    ip(f"-n {node.name} link add idle type bridge")
    try:
        await node.mesh.apply(node.table, None)
        assert run_in_netns(node.space, read, setting) == "2"
        assert "default via" in ip(f"-n {node.name} -6 route")
        assert run_in_netns(node.space, read, setting.replace("eth0", "gwi")) == "0"
        assert run_in_netns(node.space, read, setting.replace("eth0", "idle")) == "1"
        answers(mesh, mesh.far, node.address)
    finally:
        ip(f"-n {node.name} route del default via {ROUTER}")
        ip(f"-n {node.name} link del idle")
        run_in(mesh, node.space, "sysctl -qw net.ipv6.conf.eth0.accept_ra=1")


HOST_DRIFTS = (
    "nft delete element inet swarmpy_mesh pubat6 { 2001:db8::101 . tcp . 8082 }",
    "nft flush chain inet swarmpy_mesh shut",
    "ip -6 address flush dev gwi scope global",
    "ip -6 route del local ::1 dev gwi table local",
    "sysctl -qw net.ipv6.conf.all.forwarding=0",
)
INGRESS_DRIFTS = (
    "ip -6 route del default",
    "ip -6 address flush dev gw0 scope global",
    "sysctl -qw net.ipv6.conf.all.forwarding=0",
)


@pytest.mark.parametrize(
    ("place", "damage"),
    [*(("space", item) for item in HOST_DRIFTS), *(("ingress", item) for item in INGRESS_DRIFTS)],
)
async def test_drift_is_detected_and_repaired(mesh: Lab, place: str, damage: str) -> None:
    node = mesh.nodes[0]
    print_of = await node.mesh.observe()
    assert print_of
    run_in(mesh, getattr(node, place), damage)
    assert await node.mesh.observe() == ""
    assert await node.mesh.apply(node.table, node.table) == print_of
    assert await node.mesh.observe() == print_of
    answers(mesh, mesh.outside, node.address)
    assert call(mesh.outside, SECOND, ONE)[1] == OUTSIDE
    assert call(node.space, "::1", PORT)[1] == node.own


RETURN_DRIFTS: tuple[Callable[[str], str], ...] = (
    lambda name: "nft flush chain inet swarmpy back_only",
    lambda name: "ip -6 rule del pref 50",
    lambda name: "ip -6 rule del pref 32800",
    lambda name: "ip -6 route flush table 1392508928",
    lambda name: "ip -6 route flush table 1392508929",
)


@pytest.mark.parametrize("damage", RETURN_DRIFTS, ids=["rules", "marks", "rest", "any", "first"])
async def test_return_path_drift_is_detected_and_repaired(mesh: Lab, damage: Callable[[str], str]) -> None:
    balancer, backend, wanted = NftBalancer(), mesh.backends[0], returns(mesh, 0)
    print_of = await balancer.observe(backend)
    assert print_of
    run_in(mesh, backend, damage(backend))
    assert await balancer.observe(backend) == ""
    assert await balancer.apply(backend, wanted, wanted) == print_of
    assert await balancer.observe(backend) == print_of
    for node in mesh.nodes:
        answers(mesh, mesh.outside, node.address)


async def test_mesh_passes_docker_forward_rules(mesh: Lab) -> None:
    node = mesh.nodes[0]
    for rule in (
        "-N DOCKER-USER",
        "-A DOCKER-USER -j RETURN",
        "-A FORWARD -j DOCKER-USER",
        "-P FORWARD DROP",
    ):
        run_in(mesh, node.space, f"ip6tables {rule}")
    try:
        with pytest.raises(TimeoutError):
            call(mesh.outside, node.address, PORT, timeout=1)
        assert await node.mesh.observe() == ""
        print_of = await node.mesh.apply(node.table, node.table)
        assert await node.mesh.observe() == print_of
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        ip(f"-n {node.name} link del gwi")  # as after a crash while the pair was being recreated
        await node.mesh.clear()
        assert "gwi" not in run_in(mesh, node.space, "ip6tables -S")
    finally:
        run_in(mesh, node.space, "nft flush ruleset")


async def test_clear_leaves_nothing(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    assert await node.mesh.observe() == ""
    assert "swarmpy" not in run_in_netns(node.space, libnftables.run, "list ruleset\n")
    assert "gwi" not in ip(f"-n {node.name} -6 route show table all")
    assert forwarding(mesh, node) == "0"
    for space in mesh.backends:
        await NftBalancer().clear(space)
        assert "swarmpy" not in run_in_netns(space, libnftables.run, "list ruleset\n")
        assert len(ip(f"-n {mesh.name(space)} -6 rule").splitlines()) == 2
        assert "fd60::10" not in ip(f"-n {mesh.name(space)} -6 route show table all")
