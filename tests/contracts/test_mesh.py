"""Contract tests for ports.RoutingMesh and the return path of ports.Balancer, on the real kernel.

Three nodes share an underlay bridge, each with an ingress namespace. Another bridge replaces the overlay
between those and two backends. As under the Engine, each backend has a second link for its default route. An
external client is on the underlay.
"""

import json
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, NftMesh, conflicts, libnftables
from swarmpy.adapters.nftables.mesh_rules import INNER
from swarmpy.ports import MeshPort, MeshTable, NetworkError, SandboxTable, VirtualService
from tests.contracts.mesh_lab import (
    BACKENDS,
    NO_BACKENDS_PORT,
    ONE,
    OUTSIDE,
    PORT,
    SECOND,
    SNAT,
    build_lab,
    repair,
    returns,
)
from tests.contracts.netlab import Lab, call, connect, exchange, ip, raw_sctp, sctp_init, udp_socket

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with build_lab() as made:
        yield made


@pytest.fixture
async def mesh(lab: Lab) -> Lab:
    await repair(lab)
    return lab


async def test_every_node_reaches_every_backend_and_preserves_client_address(mesh: Lab) -> None:
    for node in mesh.nodes:
        seen = [call(mesh.outside, node.address, PORT) for _ in range(4)]
        assert Counter(who for who, _ in seen) == dict.fromkeys(BACKENDS, 2)
        assert {source for _, source in seen} == {OUTSIDE}


async def test_canaries_get_their_share_of_the_connections(mesh: Lab) -> None:
    node = mesh.nodes[0]
    before = node.table
    for percent in (5, 35):
        wanted = replace(
            node.table, ports=(MeshPort("tcp", PORT, 80, BACKENDS, False, (), BACKENDS[1:], percent),)
        )
        await node.mesh.apply(wanted, before)
        seen = Counter(call(mesh.outside, node.address, PORT)[0] for _ in range(20))
        assert seen == {BACKENDS[0]: 20 - percent // 5, BACKENDS[1]: percent // 5}
        before = wanted


async def test_client_address_inside_ingress_subnet(mesh: Lab) -> None:
    """The ingress subnet is usually 10.0.0.0/24, as are many office networks."""
    client, outside = "10.60.0.77", mesh.name(mesh.outside)
    ip(f"-n {outside} address replace {client}/32 dev lo")
    for node in mesh.nodes:
        ip(f"-n {mesh.name(node.space)} route replace {client}/32 via {OUTSIDE}")
    for port, seen in ((PORT, client), (SNAT, mesh.nodes[0].own)):
        assert call(mesh.outside, mesh.nodes[0].address, port, source=(client, 0), timeout=2)[1] == seen


async def test_udp(mesh: Lab) -> None:
    for node in mesh.nodes:
        seen = set()
        for _ in range(4):
            with udp_socket(mesh.outside, node.address, PORT) as made:
                made.send(b"x")
                seen.add(tuple(made.recv(100).decode().split()))
        assert seen == {(address, OUTSIDE) for address in BACKENDS}


async def test_sctp_init_is_forwarded(mesh: Lab) -> None:
    with ExitStack() as opened:
        heard = [opened.enter_context(raw_sctp(space)) for space in mesh.backends]
        sender = opened.enter_context(raw_sctp(mesh.outside))
        for port in (40001, 40002):
            sender.sendto(sctp_init(port, PORT), (mesh.nodes[2].address, 0))
        for item in heard:
            packet = item.recv(2000)
            assert packet[12:16] == socket.inet_aton(OUTSIDE)
            assert packet[22:24] == (80).to_bytes(2)


async def test_from_the_node_itself(mesh: Lab) -> None:
    for node in mesh.nodes:
        for address in ("127.0.0.1", node.address):
            seen = [call(node.space, address, PORT) for _ in range(2)]
            assert {who for who, _ in seen} == set(BACKENDS)
            assert {source for _, source in seen} == {node.own}


async def test_local_resolver_keeps_its_port(mesh: Lab) -> None:
    """systemd-resolved listens on 127.0.0.53.

    A DNS service published on port 53 must not capture its queries, including those from containers and from
    the service itself.
    """
    space = mesh.nodes[0].space
    with run_in_netns(space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.53", PORT))
        own.settimeout(1)
        with udp_socket(space, "127.0.0.53", PORT) as made:
            made.send(b"x")
            assert own.recv(100) == b"x"


async def test_from_one_node_to_another(mesh: Lab) -> None:
    one, other, _ = mesh.nodes
    assert {call(one.space, other.address, PORT)[1] for _ in range(2)} == {one.address}


async def test_same_client_address_and_port_through_two_nodes(mesh: Lab) -> None:
    """The two connections differ only in the node that they entered through."""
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


async def test_snat_port_hides_client_address(mesh: Lab) -> None:
    for node in mesh.nodes:
        assert call(mesh.outside, node.address, SNAT)[1] == node.own
    assert call(mesh.outside, mesh.nodes[0].address, PORT)[1] == OUTSIDE


async def test_snat_needs_no_return_path(mesh: Lab) -> None:
    for space in mesh.backends:
        await NftBalancer().clear(space)
    assert call(mesh.outside, mesh.nodes[0].address, SNAT)[1] == mesh.nodes[0].own
    with pytest.raises(TimeoutError):
        call(mesh.outside, mesh.nodes[0].address, PORT, timeout=1)


async def test_a_port_at_one_address_only(mesh: Lab) -> None:
    first = mesh.nodes[0]
    assert call(mesh.outside, SECOND, ONE)[1] == OUTSIDE
    for space, address in ((mesh.outside, first.address), (first.space, "127.0.0.1")):
        with pytest.raises(ConnectionRefusedError):
            call(space, address, ONE)


async def test_address_binding_cannot_be_bypassed_via_veth(mesh: Lab) -> None:
    """A neighbour or a container can send the node packets with any destination address."""
    first = mesh.nodes[0]
    seen = json.loads(ip(f"-n {mesh.name(first.ingress)} -j -4 address show dev {INNER}"))
    inner = seen[0]["addr_info"][0]["local"]
    ip(f"-n {mesh.name(mesh.outside)} route replace {inner}/32 via {first.address}")
    for port in (ONE, PORT):
        with pytest.raises(TimeoutError):
            call(mesh.outside, inner, port, timeout=1)
    assert call(mesh.outside, SECOND, ONE)[1] == OUTSIDE


async def test_connections_are_refused_immediately(mesh: Lab) -> None:
    for port in (NO_BACKENDS_PORT, PORT + 99):
        with pytest.raises(ConnectionRefusedError):
            call(mesh.outside, mesh.nodes[2].address, port, timeout=1)


async def test_backend_changes_cause_no_failed_connections(mesh: Lab) -> None:
    node = mesh.nodes[0]
    opened = connect(mesh.outside, node.address, PORT)[0]
    flow = udp_socket(mesh.outside, node.address, PORT)
    with opened, flow:
        flow.send(b"x")
        held, had = exchange(opened), flow.recv(100).decode().split()[0]
        table = node.table
        for wanted in (
            (BACKENDS[0],),
            (BACKENDS[1],),
            BACKENDS,
            tuple(backend for backend in BACKENDS if backend != had),
        ):
            ports = tuple(replace(port, backends=wanted) for port in node.table.ports)
            changed = replace(node.table, ports=ports)
            print_of = await node.mesh.apply(changed, table)
            assert await node.mesh.observe() == print_of
            assert {call(mesh.outside, node.address, PORT)[0] for _ in range(2)} == set(wanted)
            assert exchange(opened) == held
            flow.send(b"x")
            assert flow.recv(100).decode().split()[0] in wanted
            table = changed


async def test_per_backend_target_port(mesh: Lab) -> None:
    """During an update of the target port, clients of an unchanged backend are unaffected."""
    node, (first, second) = mesh.nodes[0], BACKENDS
    mesh.server.listen(mesh.backends[1], "moved", 81)

    def table(target: int, *backends: str, elsewhere: tuple[tuple[str, int], ...] = ()) -> MeshTable:
        ports = (
            replace(port, target=target, backends=backends, elsewhere=elsewhere) for port in node.table.ports
        )
        return replace(node.table, ports=tuple(ports))

    before, after = table(80, first), table(81, first, second, elsewhere=((first, 80),))
    await node.mesh.apply(before, node.table)
    with udp_socket(mesh.outside, node.address, PORT) as flow:
        flow.send(b"x")
        assert flow.recv(100).decode().split()[0] == first
        await node.mesh.apply(after, before)
        for port in (PORT, SNAT):
            assert {call(mesh.outside, node.address, port)[0] for _ in range(2)} == {first, "moved"}
        flow.send(b"x")
        assert flow.recv(100).decode().split()[0] == first


async def test_a_port_is_published_and_withdrawn(mesh: Lab) -> None:
    node = mesh.nodes[0]
    less = replace(node.table, ports=node.table.ports[1:], hosts=node.table.hosts[1:])
    await node.mesh.apply(less, node.table)
    with pytest.raises(ConnectionRefusedError):
        call(mesh.outside, node.address, PORT)
    with udp_socket(mesh.outside, node.address, PORT) as made:
        made.send(b"x")
        assert made.recv(100)
        without = replace(less, ports=less.ports[1:], hosts=less.hosts[1:])
        await node.mesh.apply(without, less)
        made.send(b"x")
        with pytest.raises(ConnectionRefusedError):
            made.recv(100)
        await node.mesh.apply(node.table, None)
        made.send(b"x")
        assert made.recv(100)
    assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE


async def test_interface_port_follows_address_changes(mesh: Lab) -> None:
    node, name = mesh.nodes[0], mesh.name(mesh.nodes[0].space)
    first, later = "10.99.0.111", "10.99.0.112"
    table = replace(node.table, hosts=(("tcp", ONE, "pub0"),))
    print_of = await node.mesh.apply(table, node.table)

    async def only(there: str, *others: str) -> None:
        assert await node.mesh.observe() == "", "it is noticed"
        assert await node.mesh.apply(table, table) == print_of == await node.mesh.observe()
        assert call(mesh.outside, there, ONE)[1] == OUTSIDE
        for address in (node.address, SECOND, *others):
            with pytest.raises(ConnectionRefusedError):
                call(mesh.outside, address, ONE)

    with pytest.raises(ConnectionRefusedError):
        call(mesh.outside, node.address, ONE)
    ip(f"-n {name} link add pub0 type bridge")
    try:
        ip(f"-n {name} address add {first}/32 dev pub0")
        await only(first)
        ip(f"-n {name} address add {later}/32 dev pub0")
        ip(f"-n {name} address del {first}/32 dev pub0")
        ip(f"-n {name} address add {first}/32 dev eth0")
        await only(later, first)
        more = replace(table, hosts=(*table.hosts, ("tcp", PORT, "")))
        await node.mesh.apply(more, table)
        assert call(mesh.outside, later, ONE)[1] == call(mesh.outside, first, PORT)[1] == OUTSIDE
    finally:
        ip(f"-n {name} link del pub0")
        ip(f"-n {name} address flush to {first}")


async def test_container_cannot_use_node_as_gateway(mesh: Lab) -> None:
    """The route through the ingress network is only for replies."""
    node, backend = mesh.nodes[0], mesh.backends[0]
    mesh.server.listen(mesh.outside, "outside", 9000)
    ip(f"-n {mesh.name(backend)} route add {OUTSIDE}/32 via {node.own}")
    try:
        with pytest.raises(TimeoutError):
            call(backend, OUTSIDE, 9000, timeout=1)
    finally:
        ip(f"-n {mesh.name(backend)} route del {OUTSIDE}/32")


HOST_DRIFTS = (
    "nft flush ruleset",
    "nft delete element inet swarmpy_mesh pub { tcp . 8080 }",
    "nft flush chain inet swarmpy_mesh enter",
    "ip link del gwi",
    "ip link set gwi down",
    "sysctl -qw net.ipv4.conf.gwi.route_localnet=0",
)
INGRESS_DRIFTS = (
    "nft flush ruleset",
    "nft flush chain inet swarmpy_mesh tcp_8080",
    "ip route del default",
    "ip address flush dev gw0",
    "sysctl -qw net.ipv4.ip_forward=0",
)


@pytest.mark.parametrize(
    ("place", "damage"),
    [*(("space", item) for item in HOST_DRIFTS), *(("ingress", item) for item in INGRESS_DRIFTS)],
)
async def test_drift_is_detected_and_repaired(mesh: Lab, place: str, damage: str) -> None:
    node = mesh.nodes[0]
    print_of = await node.mesh.observe()
    assert print_of
    assert await node.mesh.apply(node.table, node.table) == print_of
    run_in(mesh, getattr(node, place), damage)
    assert await node.mesh.observe() == ""
    assert await node.mesh.apply(node.table, node.table) == print_of
    assert await node.mesh.observe() == print_of
    assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
    assert call(node.space, "127.0.0.1", PORT)[1] == node.own


RETURN_DRIFTS = (
    "nft flush ruleset",
    "ip rule del pref 50",
    "ip route flush table 1392508929",
    "sysctl -qw net.ipv4.conf.ing0.rp_filter=1",
)


async def test_late_link_local_address_is_not_drift(mesh: Lab) -> None:
    node = mesh.nodes[0]
    print_of = await node.mesh.observe()
    name = mesh.name(node.ingress)
    ip(f"-n {name} -6 address flush dev {INNER} scope link")
    assert await node.mesh.observe() == print_of
    ip(f"-n {name} -6 address add fe80::1/64 dev {INNER} nodad")
    assert await node.mesh.observe() == print_of


async def test_attached_container_is_not_drift(mesh: Lab) -> None:
    node = mesh.nodes[0]
    print_of, name = await node.mesh.observe(), mesh.name(node.ingress)
    assert print_of
    ip(f"-n {name} link add plugged type veth peer name other")
    try:
        for link in ("plugged", "other"):
            ip(f"-n {name} link set {link} up")
        ip(f"-n {name} link set plugged master br0")
        assert await node.mesh.observe() == print_of
    finally:
        ip(f"-n {name} link delete plugged")
    assert await node.mesh.observe() == print_of


@pytest.mark.parametrize("damage", RETURN_DRIFTS)
async def test_return_path_drift_is_detected_and_repaired(mesh: Lab, damage: str) -> None:
    balancer, backend, wanted = NftBalancer(), mesh.backends[0], returns(mesh, BACKENDS[0])
    print_of = await balancer.observe(backend)
    assert print_of
    run_in(mesh, backend, damage)
    assert await balancer.observe(backend) == ""
    assert await balancer.apply(backend, wanted, wanted) == print_of
    assert await balancer.observe(backend) == print_of
    for node in mesh.nodes:
        assert {call(mesh.outside, node.address, PORT)[0] for _ in range(2)} == set(BACKENDS)


@pytest.mark.parametrize("damage", RETURN_DRIFTS)
async def test_update_of_services_hides_no_return_path_drift(mesh: Lab, damage: str) -> None:
    balancer, backend, before = NftBalancer(), mesh.backends[0], returns(mesh, BACKENDS[0])
    wanted = replace(before, services=(VirtualService("10.60.0.200", ()),))
    run_in(mesh, backend, damage)
    print_of = await balancer.apply(backend, wanted, before)
    if await balancer.observe(backend) != print_of:
        await balancer.apply(backend, wanted, None)
    for node in mesh.nodes:
        assert {call(mesh.outside, node.address, PORT)[0] for _ in range(2)} == set(BACKENDS)


async def test_ingress_node_is_removed(mesh: Lab) -> None:
    balancer, backend, wanted = NftBalancer(), mesh.backends[0], returns(mesh, BACKENDS[0])
    less = replace(wanted, returns=wanted.returns[1:])
    await balancer.apply(backend, less, wanted)
    assert ip(f"-n {mesh.name(backend)} rule").count("\n50:") == 2
    await balancer.apply(backend, SandboxTable(), less)
    assert "\n50:" not in ip(f"-n {mesh.name(backend)} rule")
    assert "back_zone" not in run_in_netns(backend, libnftables.run, "list ruleset\n")


async def test_sandbox_without_ingress_link_fails_until_attached(mesh: Lab) -> None:
    with pytest.raises(NetworkError, match=r"no link has the ingress address 10\.60\.0\.77"):
        await NftBalancer().apply(mesh.backends[0], returns(mesh, "10.60.0.77"), None)


async def test_veth_subnet_avoids_used_subnets(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    name = mesh.name(node.space)
    ip(f"-n {name} link add other type bridge")
    ip(f"-n {name} address add 172.30.0.1/16 dev other")
    ip(f"-n {name} link set other up")
    try:
        await node.mesh.apply(node.table, None)
        assert "172.31.255.253/30" in ip(f"-n {name} address show dev gwi")
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        assert call(node.space, "127.0.0.1", PORT)[1] == node.own
    finally:
        ip(f"-n {name} link del other")


async def test_mesh_passes_docker_forward_rules(mesh: Lab) -> None:
    node, theirs = mesh.nodes[0], "-s 203.0.113.9/32 -j DROP"
    for rule in (
        "-N DOCKER-USER",
        f"-A DOCKER-USER {theirs}",
        "-A DOCKER-USER -j RETURN",
        "-A FORWARD -j DOCKER-USER",
        "-P FORWARD DROP",
    ):
        run_in(mesh, node.space, f"iptables {rule}")
    try:
        with pytest.raises(TimeoutError):
            call(mesh.outside, node.address, PORT, timeout=1)
        assert await node.mesh.observe() == ""
        print_of = await node.mesh.apply(node.table, node.table)
        assert await node.mesh.observe() == print_of
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        assert theirs in run_in(mesh, node.space, "iptables -S DOCKER-USER"), "an admin's rule stays"
        run_in(mesh, node.space, "iptables -D FORWARD -i gwi -j ACCEPT")
        assert await node.mesh.observe() == ""
        await node.mesh.apply(node.table, node.table)
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        await node.mesh.clear()
        assert "gwi" not in run_in(mesh, node.space, "iptables -S")
    finally:
        run_in(mesh, node.space, "nft flush ruleset")


async def test_mesh_passes_drop_policy_without_docker_chain(mesh: Lab) -> None:
    """As with an Engine that uses nftables. A jump that the Engine adds later is not drift."""
    node = mesh.nodes[0]
    run_in(mesh, node.space, "iptables -P FORWARD DROP")
    try:
        assert await node.mesh.observe() == ""
        fingerprint = await node.mesh.apply(node.table, node.table)
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        assert run_in_netns(node.space, conflicts.find_blocking_chains) == []
        for rule in ("-N DOCKER-USER", "-I FORWARD -j DOCKER-USER"):
            run_in(mesh, node.space, f"iptables {rule}")
        assert await node.mesh.observe() == fingerprint
    finally:
        run_in(mesh, node.space, "nft flush ruleset")


@pytest.mark.parametrize("drops", ["policy drop;", "counter reject;"])
async def test_a_firewall_that_blocks_the_mesh_is_found(mesh: Lab, drops: str) -> None:
    node = mesh.nodes[0]
    run_in_netns(
        node.space,
        libnftables.run,
        f"table inet admin {{ chain fw {{ type filter hook forward priority 0; {drops} }}; }}\n",
    )
    try:
        with pytest.raises((TimeoutError, ConnectionRefusedError)):
            call(mesh.outside, node.address, PORT, timeout=0.3)
        assert run_in_netns(node.space, conflicts.find_blocking_chains) == ["inet admin fw"]
        for side in "io":
            run_in(mesh, node.space, f"nft insert rule inet admin fw {side}ifname gwi accept")
        assert call(mesh.outside, node.address, PORT)[1] == OUTSIDE
        assert run_in_netns(node.space, conflicts.find_blocking_chains) == []
    finally:
        run_in(mesh, node.space, "nft delete table inet admin")


async def test_engine_enables_forwarding_first_at_boot(mesh: Lab) -> None:
    """The Engine restricts forwarding only if it enables it. An existing mesh is maintained without it."""
    node = mesh.nodes[0]
    early = NftMesh(lambda network_id: node.ingress, node.space, engine_started=lambda: False)
    assert await early.apply(node.table, None) == await node.mesh.observe()
    await node.mesh.clear()
    run_in(mesh, node.space, "sysctl -qw net.ipv4.ip_forward=0")
    with pytest.raises(NetworkError, match="until the Docker Engine has started"):
        await early.apply(node.table, None)
    assert run_in(mesh, node.space, "sysctl -n net.ipv4.ip_forward").strip() == "0"


async def test_veth_mac_is_set_explicitly_for_udev(mesh: Lab) -> None:
    """udev replaces MAC addresses that the kernel chose at random (1), but not explicitly set ones (3)."""
    assert run_in(mesh, mesh.nodes[0].space, "cat /sys/class/net/gwi/addr_assign_type").strip() == "3"


async def test_clear_leaves_nothing(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    assert await node.mesh.observe() == ""
    for space in (node.space, node.ingress):
        assert "swarmpy" not in run_in_netns(space, libnftables.run, "list ruleset\n")
    assert "gwi" not in ip(f"-n {mesh.name(node.space)} link")
    await node.mesh.clear()
    for space in mesh.backends:
        await NftBalancer().clear(space)
        assert "swarmpy" not in run_in_netns(space, libnftables.run, "list ruleset\n")
        assert len(ip(f"-n {mesh.name(space)} rule").splitlines()) == 3
        assert ip(f"-n {mesh.name(space)} route show table all").count("via") == 1


async def test_unmanaged_link_with_same_name_is_left_alone(mesh: Lab) -> None:
    node = mesh.nodes[0]
    await node.mesh.clear()
    ip(f"-n {mesh.name(node.space)} link add gwi type bridge")
    try:
        with pytest.raises(NetworkError, match="is not managed by swarmpy"):
            await node.mesh.apply(node.table, None)
        await node.mesh.clear()
        assert "gwi" in ip(f"-n {mesh.name(node.space)} link")
    finally:
        ip(f"-n {mesh.name(node.space)} link del gwi")


def run_in(lab: Lab, space: str, command: str) -> str:
    return ip(f"netns exec {lab.name(space)} {command}")
