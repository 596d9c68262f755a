"""Admission of networks and published ports: allocation, validation and error messages."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.commands import (
    AddPools,
    CreateNetwork,
    CreateService,
    InitCluster,
    RemoveNetwork,
    RemoveService,
    UpdateService,
)
from swarmpy.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unimplemented,
)
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network import addressing
from swarmpy.model.objects import (
    Attachment,
    Cluster,
    Network,
    Node,
    NodeDescription,
    NodeStatus,
    Service,
    Task,
    TaskStatus,
)
from swarmpy.model.specs import MTU_OPTION, VNI_OPTION, Port
from swarmpy.plan.admission import cluster, network, service
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator import ports as published
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOW = 1_700_000_000_000_000_000
CLUSTER = Cluster(id="c" * 25, address_pools=("10.0.0.0/8",), subnet_size=24)


def initial_state(about: Cluster = CLUSTER, *features: str, nodes: int = 1) -> ClusterState:
    """Build a cluster with an ingress network and nodes that have `features`."""
    machines = [
        Node(id=f"n{number}", description=NodeDescription(hostname=f"host{number}", features=features))
        for number in range(nodes)
    ]
    return ClusterState().with_changes(
        [Put(item) for item in (about, network.initial_ingress(about, NOW), *machines)], 1, NOW
    )


def create(state: ClusterState, name: str = "back", **parts: Any) -> ClusterState:
    command = CreateNetwork(id=f"id-{name}", spec=json.dumps({"Name": name, "Driver": "overlay", **parts}))
    changes, result = network.create(NOW, state, command)
    assert result.id == f"id-{name}"
    return state.with_changes(changes, state.version + 1, NOW)


def get_network(state: ClusterState, name: str = "back") -> Network:
    found = state.network_named(name)
    assert found is not None
    return found


def ipam(*configs: dict[str, Any]) -> dict[str, Any]:
    return {"IPAM": {"Config": list(configs)}}


def subnets(state: ClusterState, name: str = "back") -> list[str]:
    return [subnet.subnet for subnet in get_network(state, name).subnets]


# ------------------------------------------------------------ subnets


def test_subnets_are_allocated_in_order_and_released() -> None:
    state = initial_state()
    assert subnets(state, "ingress") == ["10.255.128.0/18", pools.cluster_ula_subnet(CLUSTER.id)]
    for number in (1, 2, 3):
        state = create(state, f"n{number}")
        assert subnets(state, f"n{number}") == [f"10.0.{number}.0/24"]
        assert get_network(state, f"n{number}").subnets[0].gateway == f"10.0.{number}.1"
    changes, _ = network.remove(NOW, state, RemoveNetwork(network="id-n2"))
    state = create(state.with_changes(changes, 9, NOW), "again")
    assert subnets(state, "again") == ["10.0.2.0/24"]


@pytest.mark.parametrize(
    ("given", "size", "ingress", "first"),
    [
        ("10.200.0.0/16", 24, "10.200.192.0/18", "10.200.0.0/24"),
        ("10.200.0.0/20", 24, "10.200.12.0/22", "10.200.0.0/24"),
        ("10.200.0.0/22", 24, "10.200.0.0/24", "10.200.1.0/24"),
        ("10.200.0.0/24 172.20.0.0/14", 24, "172.23.192.0/18", "10.200.0.0/24"),
        ("10.0.0.0/8", 26, "10.0.0.0/26", "10.0.0.64/26"),
        ("10.0.0.0/8", 16, "10.0.0.0/16", "10.1.0.0/16"),
    ],
)
def test_ingress_network_respects_the_pools_and_the_mask_length(given, size, ingress, first) -> None:
    state = initial_state(replace(CLUSTER, address_pools=tuple(given.split()), subnet_size=size))
    assert (subnets(state, "ingress")[0], *subnets(create(state))) == (ingress, first)


@pytest.mark.parametrize("parts", [{}, ipam({})])
def test_recreated_ingress_network_is_as_large_as_the_free_room_allows(parts) -> None:
    state = initial_state(replace(CLUSTER, address_pools=("10.9.0.0/16",)))
    changes, _ = network.remove(NOW, state, RemoveNetwork(network=get_network(state, "ingress").id))
    state = state.with_changes(changes, 2, NOW)
    for third, expected in ((200, "128.0/18"), (130, "64.0/18"), (127, "0.0/18"), (0, "224.0/19")):
        state = create(state, f"n{third}", **ipam({"Subnet": f"10.9.{third}.0/24"}))
        assert subnets(create(state, "mesh", Ingress=True, **parts), "mesh") == [f"10.9.{expected}"]


def test_ingress_ula_subnet_derives_from_cluster_id() -> None:
    """RFC 4193: fd, the last 40 bits of a SHA-1, then the subnet ID. The expected value is precomputed."""
    assert pools.cluster_ula_subnet("c" * 25) == "fd5a:c796:888::/64"
    state = initial_state()
    assert get_network(state, "ingress").view.enable_ipv6
    assert get_network(state, "ingress").subnets[1].gateway == "fd5a:c796:888::1"
    changes, _ = network.remove(NOW, state, RemoveNetwork(network=get_network(state, "ingress").id))
    bare = state.with_changes(changes, 2, NOW)
    assert subnets(create(bare, "mesh", Ingress=True, EnableIPv6=True), "mesh")[1] == "fd5a:c796:888::/64"
    assert [":" in subnet for subnet in subnets(create(bare, "mesh", Ingress=True), "mesh")] == [False]
    named = ipam({"Subnet": "10.7.0.0/24"}, {"Subnet": "2001:db8:7::/64"})
    asked = create(bare, "mesh", Ingress=True, EnableIPv6=True, **named)
    assert subnets(asked, "mesh") == ["10.7.0.0/24", "2001:db8:7::/64"]
    taken = create(bare, "mine", EnableIPv6=True, **ipam({"Subnet": "fd5a:c796:888::/48"}))
    assert subnets(create(taken, "mesh", Ingress=True, EnableIPv6=True), "mesh")[1] == pools.ula_subnet(
        "id-mesh"
    )


def test_ipv6_host_ip_requires_ipv6_ingress() -> None:
    asked = endpoint({"TargetPort": 80, "PublishedPort": 8080, "HostIP": "2001:db8::1"})
    assert ports(create_service(initial_state(), "web", **asked), "web") == [("tcp", 80, 8080)]
    state = initial_state()
    changes, _ = network.remove(NOW, state, RemoveNetwork(network=get_network(state, "ingress").id))
    old = create(state.with_changes(changes, 2, NOW), "ingress", Ingress=True)
    with pytest.raises(FailedPrecondition) as refused:
        create_service(old, "web", **asked)
    assert refused.value.message == (
        "host_ip 2001:db8::1: the ingress network has no IPv6; once no service uses it, recreate it with "
        "'swarmpy network create --ingress --ipv6', or publish with mode=host"
    )
    host = {"TargetPort": 80, "PublishedPort": 8080, "HostIP": "2001:db8::1", "PublishMode": "host"}
    create_service(old, "web", **endpoint(host))


def test_allocation_skips_explicit_subnets() -> None:
    state = create(initial_state(), "mine", **ipam({"Subnet": "10.0.1.128/25"}))
    assert subnets(create(state)) == ["10.0.2.0/24"]


def test_pools_are_used_in_order_until_exhausted() -> None:
    small = replace(CLUSTER, address_pools=("10.1.0.0/29", "10.2.0.0/28"), subnet_size=29)
    state = initial_state(small)
    assert subnets(state, "ingress")[0] == "10.1.0.0/29"
    state = create(create(state, "a"), "b")
    assert subnets(state, "a") + subnets(state, "b") == ["10.2.0.0/29", "10.2.0.8/29"]
    with pytest.raises(FailedPrecondition) as refused:
        create(state)
    assert refused.value.message == (
        "no free /29 subnet in the cluster's address pools (10.1.0.0/29, 10.2.0.0/28): remove unused "
        "networks, or specify --subnet"
    )
    changes, _ = cluster.add_pools(NOW, state, AddPools(pools=("10.3.0.0/24",)))
    state = create(state.with_changes(changes, 9, NOW))
    assert subnets(state) == ["10.3.0.0/29"]
    assert subnets(create(state, "named", **ipam({"Subnet": "192.168.0.0/24"})), "named") == [
        "192.168.0.0/24"
    ]


def test_several_subnets_ranges_gateways_and_reserved_addresses() -> None:
    state = create(initial_state(), EnableIPv6=True, **ipam(
        {"Subnet": "2001:db8::/64", "Gateway": "2001:db8::5"},
        {"Subnet": "10.8.0.0/24", "IPRange": "10.8.0.64/26", "Gateway": "10.8.0.254",
         "AuxiliaryAddresses": {"router": "10.8.0.70", "a": "10.8.0.65/24"}},
        {"Subnet": "10.9.0.0/24"},
    ))  # fmt: skip
    four, other, ipv6 = get_network(state).subnets  # IPv4 first, regardless of the given order
    assert (four.subnet, four.gateway, four.ip_range) == ("10.8.0.0/24", "10.8.0.254", "10.8.0.64/26")
    assert four.reserved == ("10.8.0.65", "10.8.0.70")
    assert (other.subnet, other.gateway) == ("10.9.0.0/24", "10.9.0.1")
    assert (ipv6.subnet, ipv6.gateway) == ("2001:db8::/64", "2001:db8::5")


def test_ipv6_network_is_dual_stack_with_ula_subnet() -> None:
    state = create(create(initial_state(), "a", EnableIPv6=True), "b", EnableIPv6=True)
    (four, ipv6), (_, other) = get_network(state, "a").subnets, get_network(state, "b").subnets
    assert four.subnet == "10.0.1.0/24"
    assert addressing.parse(ipv6.subnet).is_private
    assert ipv6.subnet.startswith("fd")
    assert ipv6.subnet != other.subnet
    assert ipv6.gateway == pools.first_address(ipv6.subnet)
    only = create(initial_state(), EnableIPv6=True, **ipam({"Subnet": "fd00:1::/64"}))
    assert subnets(only) == ["10.0.1.0/24", "fd00:1::/64"]


# ------------------------------------------------------------ VXLAN IDs and options


def test_lowest_free_vxlan_id_is_allocated() -> None:
    state = create(create(initial_state(), "a"), "b", Options={VNI_OPTION: "4098"})
    assert [get_network(state, name).vni for name in ("ingress", "a", "b")] == [4096, 4097, 4098]
    state = create(state, "c")
    assert get_network(state, "c").vni == 4099
    changes, _ = network.remove(NOW, state, RemoveNetwork(network="id-a"))
    assert get_network(create(state.with_changes(changes, 9, NOW))).vni == 4097


def test_all_vxlan_ids_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "MAX_VNI", 4097)
    state = create(initial_state(), "a")
    with pytest.raises(FailedPrecondition, match="all VXLAN IDs are in use"):
        create(state)


def test_unknown_option_causes_warning() -> None:
    command = CreateNetwork(
        id="x",
        spec=json.dumps({"Name": "x", "Options": {"odd": "1", MTU_OPTION: "9000"}}),
    )
    changes, result = network.create(NOW, initial_state(), command)
    assert len(changes) == 1
    assert result.warnings == ("unknown overlay driver option odd is ignored",)


def test_encryption_requires_ipsec_on_every_node() -> None:
    able = initial_state(CLUSTER, "encryption", nodes=2)
    assert get_network(create(able, Options={"encrypted": ""})).view.encrypted
    assert not get_network(create(initial_state(), Options={"encrypted": "false"})).view.encrypted
    with pytest.raises(FailedPrecondition) as refused:
        create(initial_state(nodes=2), Options={"encrypted": ""})
    assert "the kernel of host0, host1 has no IPsec" in refused.value.message
    with pytest.raises(
        FailedPrecondition, match="the kernel of host0, host1, host2 and 2 more nodes has no IPsec"
    ):
        create(initial_state(nodes=5), Options={"encrypted": "true"})


def test_ingress_ip_range_must_be_near_subnet_start() -> None:
    """A node's routing mesh number is its offset in the subnet, for which the kernel has 16 bits."""
    bare = ClusterState().with_changes([Put(CLUSTER)], 1, NOW)
    for good in ("20.0.0.0/12", "20.0.255.0/24"):
        create(bare, "mesh", Ingress=True, **ipam({"Subnet": "20.0.0.0/8", "IPRange": good}))
    far = ipam({"Subnet": "20.0.0.0/8", "IPRange": "20.1.0.0/24"})
    create(bare, "front", **far)
    with pytest.raises(InvalidArgument) as refused:
        create(bare, "mesh", Ingress=True, **far)
    assert refused.value.message == (
        "invalid ip-range 20.1.0.0/24: the range of the ingress network must be within the first 65535 "
        "addresses of 20.0.0.0/8"
    )
    ipv6 = {"Subnet": "2001:db8::/64", "IPRange": "2001:db8::5:0:0:0/80"}
    create(bare, "mesh", Ingress=True, EnableIPv6=True, **ipam(ipv6))


# ------------------------------------------------------------ validation errors


@pytest.mark.parametrize(
    ("raw", "kind", "text"),
    [
        ({"Name": ""}, InvalidArgument, "meta: name must be provided"),
        ({"Name": "a.b"}, InvalidArgument, "name must be valid as a DNS name component"),
        ({"Name": "-a"}, InvalidArgument, "DNS name component"),
        ({"Name": "a\n"}, InvalidArgument, "DNS name component"),
        ({"Name": "a" * 64}, InvalidArgument, "DNS name component"),
        *(({"Name": name}, PermissionDenied, f"operation is not permitted on predefined {name} network")
          for name in ("bridge", "host", "none", "default", "docker_gwbridge")),
        ({"Name": "INGRESS"}, AlreadyExists, "network with name INGRESS already exists"),
        ({"Driver": "macvlan", "Ingress": True}, InvalidArgument, "cannot be the ingress network or config-only"),
        ({"ConfigOnly": True}, Unimplemented, "config-only networks are only supported with node-local drivers"),
        ({"ConfigFrom": {"Network": "x"}}, Unimplemented, "config-only networks"),
        ({"EnableIPv4": False}, Unimplemented, "overlay networks without IPv4"),
        ({"IPAM": {"Driver": "dhcp"}}, Unimplemented, "IPAM driver 'dhcp' is not supported"),
        ({"IPAM": {"Options": {"a": "b"}}}, Unimplemented, "IPAM options are not supported"),
        ({"Ingress": True}, AlreadyExists, "is already present: remove it first"),
        ({"Ingress": True, "Attachable": True}, InvalidArgument, "the ingress network cannot be attachable"),
        ({"Ingress": True, "Internal": True}, InvalidArgument, "the ingress network cannot be internal"),
        (
            {"Ingress": True, **ipam({"Subnet": "10.77.0.0/24"}, {"Subnet": "10.78.0.0/24"})},
            InvalidArgument,
            "the ingress network can have only one subnet per IP version: choose one with enough addresses",
        ),
        ({"Options": {MTU_OPTION: "575"}}, InvalidArgument, "invalid MTU '575'"),
        ({"Options": {MTU_OPTION: "65536"}}, InvalidArgument, "invalid MTU '65536'"),
        ({"EnableIPv6": True, "Options": {MTU_OPTION: "1349"}}, InvalidArgument,
         "invalid MTU '1349': IPv6 needs 1280 bytes on the overlay, which requires 1350 on the underlay"),
        ({"Options": {MTU_OPTION: "big"}}, InvalidArgument, "invalid MTU 'big'"),
        ({"Options": {VNI_OPTION: "4096"}}, InvalidArgument, "VXLAN ID 4096 is in use by another network"),
        ({"Options": {VNI_OPTION: "0"}}, InvalidArgument, "invalid VXLAN ID '0'"),
        ({"Options": {VNI_OPTION: str(2**24)}}, InvalidArgument, "invalid VXLAN ID '16777216'"),
        ({"Options": {VNI_OPTION: "1,2"}}, InvalidArgument, "invalid VXLAN ID '1,2'"),
        (
            ipam({"Subnet": "10.1.0.0/24", "AuxiliaryAddresses": {"router": "10.1.0.1"}}),
            InvalidArgument,
            "aux-address 10.1.0.1 conflicts with the gateway: specify a different --gateway",
        ),
        (ipam({"Subnet": "nope"}), InvalidArgument, "invalid subnet nope: expected CIDR notation, such as"),
        (ipam({"Subnet": "10.1.0.5/24"}), InvalidArgument, "has host bits set; use 10.1.0.0/24"),
        (ipam({"Subnet": "10.1.0.0/31"}), InvalidArgument, "too small for a gateway and a task"),
        *((ipam({"Subnet": one}), InvalidArgument,
           f"invalid subnet {one}: {reason} cannot be assigned to tasks; choose another subnet, such as "
           "10.20.0.0/24")
          for one, reason in (
              ("224.0.0.0/24", "multicast addresses (224.0.0.0/4)"),
              ("240.0.0.0/4", "reserved addresses (240.0.0.0/4)"),
              ("255.255.255.0/24", "reserved addresses (240.0.0.0/4)"),
              ("126.0.0.0/7", "loopback addresses (127.0.0.0/8)"),
              ("0.0.0.0/0", "'this network' addresses (0.0.0.0/8)"),
              ("169.254.7.0/24", "link-local addresses (169.254.0.0/16)"),
              ("fe80::/64", "link-local addresses (fe80::/10)"),
              ("ff02::/64", "multicast addresses (ff00::/8)"),
              ("::/64", "reserved addresses (::/8)"),
              ("::ffff:0:0/96", "reserved addresses (::/8)"),
          )),
        ({"Scope": "local"}, InvalidArgument,
         "cannot downgrade network scope for overlay networks: omit --scope, or "
         "use --driver bridge for a node-local network"),
        ({"Scope": "foo"}, InvalidArgument, "invalid network scope 'foo': overlay networks must have swarm scope"),
        ({"Scope": "Swarm"}, InvalidArgument, "invalid network scope 'Swarm'"),
        (ipam({"Subnet": "10.255.0.0/16"}), InvalidArgument,
         "subnet 10.255.0.0/16 overlaps 10.255.128.0/18, which is in use: choose another subnet"),
        (ipam({"Subnet": "10.5.0.0/24"}, {"Subnet": "10.5.0.0/25"}), InvalidArgument,
         "subnet 10.5.0.0/25 overlaps 10.5.0.0/24, which is in use: choose another subnet"),
        (ipam({"Subnet": "fd00::/64"}), InvalidArgument, "needs IPv6 to be enabled: add --ipv6"),
        (ipam({"Subnet": "10.1.0.0/24", "IPRange": "x"}), InvalidArgument, "invalid ip-range x"),
        (ipam({"Subnet": "10.1.0.0/24", "IPRange": "10.1.0.5/25"}), InvalidArgument,
         "invalid ip-range 10.1.0.5/25: use CIDR notation with no host bits, such as 10.1.0.0/25"),
        (ipam({"Subnet": "10.1.0.0/24", "IPRange": "10.2.0.0/25"}), InvalidArgument,
         "no matching subnet for range 10.2.0.0/25: it must be within 10.1.0.0/24"),
        (ipam({"Subnet": "10.1.0.0/24", "IPRange": "10.0.0.0/8"}), InvalidArgument, "no matching subnet for range"),
        (ipam({"Subnet": "10.1.0.0/24", "IPRange": "fd00::/80"}), InvalidArgument, "no matching subnet for range"),
        (ipam({"Subnet": "10.1.0.0/24", "Gateway": "10.2.0.1"}), InvalidArgument,
         "no matching subnet for gateway 10.2.0.1: it must be within 10.1.0.0/24"),
        (ipam({"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.0"}), InvalidArgument,
         "invalid gateway 10.1.0.0: it is the first or last address of 10.1.0.0/24"),
        (ipam({"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.255"}), InvalidArgument, "invalid gateway 10.1.0.255"),
        (ipam({"Subnet": "10.1.0.0/24", "Gateway": "x"}), InvalidArgument, "invalid address 'x' for gateway"),
        (ipam({"Subnet": "10.1.0.0/24", "AuxiliaryAddresses": {"r": "10.2.0.1"}}), InvalidArgument,
         "no matching subnet for r 10.2.0.1"),
        (ipam({"Gateway": "10.1.0.1"}), InvalidArgument, "requires a subnet"),
        (ipam({"IPRange": "10.1.0.0/25"}), InvalidArgument, "requires a subnet"),
        (ipam({"AuxiliaryAddresses": {"r": "10.1.0.1"}}), InvalidArgument, "requires a subnet"),
    ],
)  # fmt: skip
def test_invalid_network_is_rejected(raw: dict[str, Any], kind: type[ClusterError], text: str) -> None:
    with pytest.raises(kind) as refused:
        create(initial_state(), raw.get("Name", "back"), **raw)
    assert text in refused.value.message


def with_node_addresses(*addresses: tuple[str, str]) -> ClusterState:
    """Build a cluster whose nodes have these (advertise, data path) addresses."""
    nodes = [
        Node(id=f"a{number}", description=NodeDescription(hostname=f"host{number}"),
             status=NodeStatus(state=NodeState.READY, address=address, since=NOW), data_address=data)
        for number, (address, data) in enumerate(addresses)
    ]  # fmt: skip
    first = Node(id="first", data_address="10.0.0.7")
    return ClusterState().with_changes(
        [Put(item) for item in (CLUSTER, network.initial_ingress(CLUSTER, NOW, first), *nodes)], 1, NOW
    )


@pytest.mark.parametrize(
    ("subnet", "node", "address"),
    [("192.0.2.0/24", "host0", "192.0.2.7"), ("10.9.0.0/16", "host1", "10.9.0.2"),
     ("2001:db8::/64", "host2", "2001:db8::1"), ("192.0.2.0/25", "host0", "192.0.2.7")],
)  # fmt: skip
def test_subnet_containing_node_address_is_rejected(subnet: str, node: str, address: str) -> None:
    state = with_node_addresses(("192.0.2.7", ""), ("192.168.0.1", "10.9.0.2"), ("2001:db8::1", ""))
    with pytest.raises(InvalidArgument) as refused:
        create(state, EnableIPv6=True, **ipam({"Subnet": subnet}))
    assert refused.value.message == (
        f"subnet {subnet} contains {address}, the address of node {node}: tasks on the network and that node "
        "could not reach each other; choose another subnet"
    )
    create(state, EnableIPv6=True, **ipam({"Subnet": "192.0.2.128/25"}))


def test_pool_allocation_skips_node_addresses() -> None:
    state = with_node_addresses(("10.1.2.9", ""), ("192.0.2.1", "10.0.3.1"))
    assert subnets(create(state)) == ["10.2.0.0/24"]
    state = create(create(state), "b")
    assert subnets(state, "b") == ["10.2.1.0/24"]


def test_initial_ingress_avoids_first_node_address() -> None:
    command = InitCluster(
        cluster=replace(CLUSTER, explicit_pools=True),
        node_id="m1", address="10.255.128.1", manager_address="10.255.128.1:2377", certificate="",
        description=NodeDescription(hostname="one"), data_address="10.255.64.1",
    )  # fmt: skip
    changes, _ = cluster.init(NOW, ClusterState(), command)
    assert subnets(ClusterState().with_changes(changes, 1, NOW), "ingress")[0] == "10.255.0.0/18"


def test_names_and_ids_are_unique() -> None:
    state = create(initial_state())
    with pytest.raises(AlreadyExists, match="network with name BACK already exists"):
        create(state, "BACK")
    with pytest.raises(AlreadyExists):
        network.create(NOW, state, CreateNetwork(id="id-back", spec='{"Name":"other"}'))


# ------------------------------------------------------------ removal


def test_removal_is_rejected_while_in_use() -> None:
    with pytest.raises(NotFound, match="network nope not found"):
        network.remove(NOW, initial_state(), RemoveNetwork(network="nope"))
    remove = RemoveNetwork(network="id-back")
    cluster_state = create_service(
        create(initial_state()), "web", TaskTemplate={"Networks": [{"Target": "back"}]}
    )
    with pytest.raises(FailedPrecondition, match="network id-back is in use by service id-web"):
        network.remove(NOW, cluster_state, remove)
    changes, _ = service.remove(NOW, cluster_state, RemoveService(service="id-web"))
    cluster_state = cluster_state.with_changes(changes, 20, NOW)
    for state, used in ((TaskState.RUNNING, True), (TaskState.NEW, True), (TaskState.SHUTDOWN, False)):
        task = Task(id="t", service_id="id-web", service_name="web", status=TaskStatus(state=state),
                    networks=(Attachment(network_id="id-back", addresses=("10.0.1.3/24",)),))  # fmt: skip
        with_task = cluster_state.with_changes([Put(task)], 21, NOW)
        if used:
            with pytest.raises(FailedPrecondition, match="network id-back is in use by task t"):
                network.remove(NOW, with_task, remove)
        else:
            assert len(network.remove(NOW, with_task, remove)[0]) == 1


def test_in_use_error_names_the_user_and_a_remedy() -> None:
    remove = RemoveNetwork(network="id-back")
    lost = Node(id="n9", description=NodeDescription(hostname="w1"), status=NodeStatus(state=NodeState.DOWN))
    task = Task(id="t", service_id="gone", service_name="web", status=TaskStatus(state=TaskState.RUNNING),
                node_id=lost.id, networks=(Attachment(network_id="id-back", addresses=("10.0.1.3/24",)),))  # fmt: skip
    state = create(initial_state()).with_changes([Put(lost), Put(task)], 21, NOW)
    with pytest.raises(
        FailedPrecondition, match=r"task t on node w1, which is down.*'swarmpy node rm --force w1' to release"
    ):
        network.remove(NOW, state, remove)


def test_unused_ingress_can_be_removed_and_recreated() -> None:
    state = initial_state()
    key = get_network(state, "ingress").id
    meshed = create_service(state, "web", EndpointSpec={"Ports": [{"TargetPort": 80}]})
    with pytest.raises(
        FailedPrecondition, match=f"ingress network {key} cannot be removed because service id-web"
    ):
        network.remove(NOW, meshed, RemoveNetwork(network=key))
    host = create_service(state, "web", EndpointSpec={"Ports": [{"TargetPort": 80, "PublishMode": "host"}]})
    changes, _ = network.remove(NOW, host, RemoveNetwork(network=key))
    without = host.with_changes(changes, 9, NOW)
    with pytest.raises(FailedPrecondition, match="no ingress network is present"):
        create_service(without, "b", EndpointSpec={"Ports": [{"TargetPort": 80}]})
    again = create(without, "mesh", Ingress=True, **ipam({"Subnet": "10.77.0.0/16"}))
    assert again.ingress_network() is get_network(again, "mesh")
    create_service(again, "b", EndpointSpec={"Ports": [{"TargetPort": 80}]})


# ------------------------------------------------------------ attaching services


def create_service(state: ClusterState, name: str, **parts: Any) -> ClusterState:
    parts["TaskTemplate"] = {"ContainerSpec": {"Image": "x"}, **parts.get("TaskTemplate", {})}
    command = CreateService(id=f"id-{name}", spec=json.dumps({"Name": name, **parts}))
    return state.with_changes(service.create(NOW, state, command)[0], state.version + 1, NOW)


def update(state: ClusterState, name: str, **parts: Any) -> ClusterState:
    item = state.services[f"id-{name}"]
    parts["TaskTemplate"] = {"ContainerSpec": {"Image": "x"}, **parts.get("TaskTemplate", {})}
    command = UpdateService(
        service=item.id, version=item.version, spec=json.dumps({"Name": name, **parts}),
        rollback=parts.pop("rollback", ""),
    )  # fmt: skip
    return state.with_changes(service.update(NOW, state, command)[0], state.version + 1, NOW)


def test_targets_are_stored_as_ids_in_task_template() -> None:
    state = create(create(initial_state(), "back"), "front")
    for sent in (
        {"TaskTemplate": {"Networks": [{"Target": "back", "Aliases": ["a"]}, {"Target": "id-f"}]}},
        {"Networks": [{"Target": "back", "Aliases": ["a"]}, {"Target": "id-front"}]},
    ):
        stored = json.loads(create_service(state, "web", **sent).services["id-web"].spec)
        assert "Networks" not in stored
        assert stored["TaskTemplate"]["Networks"] == [
            {"Target": "id-back", "Aliases": ["a"]},
            {"Target": "id-front"},
        ]


@pytest.mark.parametrize(
    ("targets", "kind", "text"),
    [
        (["nope"], NotFound, "network nope not found"),
        ([""], NotFound, "network  not found"),
        (["id-"], InvalidArgument, "network id- is ambiguous (2 matches found)"),
        (["back", "id-back"], InvalidArgument, "service cannot be attached to network back more than once"),
        (["ingress"], InvalidArgument,
         'Service cannot be explicitly attached to the ingress network "ingress"'),
        (["none", "bridge"], InvalidArgument, "the none network cannot be combined"),
        (["bridge", "back"], InvalidArgument, "cannot be combined with other networks"),
    ],
)  # fmt: skip
def test_invalid_targets_are_rejected(targets: list[str], kind: type[ClusterError], text: str) -> None:
    state = create(create(initial_state(), "back"), "front")
    with pytest.raises(kind) as refused:
        create_service(state, "web", TaskTemplate={"Networks": [{"Target": target} for target in targets]})
    assert text in refused.value.message


# ------------------------------------------------------------ published ports


def ports(state: ClusterState, name: str) -> list[tuple[str, int, int]]:
    return [
        (port.protocol, port.target_port, port.published_port) for port in state.services[f"id-{name}"].ports
    ]


def endpoint(*published_ports: dict[str, Any]) -> dict[str, Any]:
    return {"EndpointSpec": {"Ports": list(published_ports)}}


def test_dynamic_ports_start_at_30000_and_are_retained() -> None:
    state = create_service(
        initial_state(), "a", **endpoint({"TargetPort": 80}, {"TargetPort": 80, "Protocol": "udp"})
    )
    assert ports(state, "a") == [("tcp", 80, 30000), ("udp", 80, 30000)]  # one port space per protocol
    state = create_service(
        state, "b", **endpoint({"TargetPort": 80, "PublishedPort": 30001}, {"TargetPort": 81})
    )
    assert ports(state, "b") == [("tcp", 80, 30001), ("tcp", 81, 30002)]
    first = state.services["id-a"].spec
    assert (
        "PublishedPort" not in json.loads(first)["EndpointSpec"]["Ports"][0]
    )  # the stored spec is unchanged
    state = update(state, "a", Labels={"x": "y"}, **endpoint(
        {"TargetPort": 90}, {"TargetPort": 80}, {"TargetPort": 80, "Protocol": "udp"}))  # fmt: skip
    assert ports(state, "a") == [("tcp", 90, 30003), ("tcp", 80, 30000), ("udp", 80, 30000)]
    state = update(state, "a", **endpoint({"TargetPort": 80, "PublishedPort": 31000}, {"TargetPort": 80}))
    assert ports(state, "a") == [("tcp", 80, 31000), ("tcp", 80, 30000)]
    changes, _ = service.remove(NOW, state, RemoveService(service="id-a"))
    state = create_service(state.with_changes(changes, 30, NOW), "c", **endpoint({"TargetPort": 1}))
    assert ports(state, "c") == [("tcp", 1, 30000)]


def test_rollback_restores_ports_or_is_rejected() -> None:
    state = create_service(initial_state(), "a", **endpoint({"TargetPort": 80, "PublishedPort": 8080}))
    state = update(state, "a", **endpoint({"TargetPort": 80, "PublishedPort": 9090}))
    back = update(state, "a", rollback="previous", **endpoint({"TargetPort": 80, "PublishedPort": 9090}))
    assert ports(back, "a") == [("tcp", 80, 8080)]
    state = create_service(state, "b", **endpoint({"TargetPort": 80, "PublishedPort": 8080}))
    with pytest.raises(InvalidArgument, match="port '8080' is already in use by service 'b'"):
        update(state, "a", rollback="previous", **endpoint({"TargetPort": 80, "PublishedPort": 9090}))


@pytest.mark.parametrize(
    ("mine", "theirs", "text"),
    [
        ({}, {}, "port '8080' is already in use by service 'web' (id-web) as an ingress port"),
        ({"PublishMode": "host"}, {},
         "port '8080' is already in use by service 'web' (id-web) as a host-published port"),
        ({}, {"PublishMode": "host"}, "port '8080' is already in use by service 'web' (id-web) as an ingress port"),
        ({"PublishMode": "host"}, {"PublishMode": "host"}, ""),
        ({"Protocol": "udp"}, {}, ""),
        ({"HostIP": "192.0.2.1"}, {"HostIP": "192.0.2.2"},
         "port '8080' is already in use by service 'web' (id-web) as an ingress port"),
    ],
)  # fmt: skip
def test_ports_in_use(mine: dict[str, Any], theirs: dict[str, Any], text: str) -> None:
    port = {"TargetPort": 80, "PublishedPort": 8080}
    state = create_service(initial_state(), "web", **endpoint({**port, **mine}))
    if not text:
        create_service(state, "b", **endpoint({**port, **theirs}))
        return
    with pytest.raises(InvalidArgument) as refused:
        create_service(state, "b", **endpoint({**port, **theirs}))
    assert refused.value.message == text
    state = create_service(state, "b")
    with pytest.raises(InvalidArgument) as refused:
        update(state, "b", **endpoint({**port, **theirs}))
    assert refused.value.message == text


def test_dynamic_host_ports_are_left_to_the_engine() -> None:
    assert ports(
        create_service(initial_state(), "a", **endpoint({"TargetPort": 80, "PublishMode": "host"})), "a"
    ) == [("tcp", 80, 0)]


def with_managers(*addresses: str, data_path_port: int = 4789) -> ClusterState:
    about = Cluster(id="c" * 25, data_path_port=data_path_port)
    nodes = [
        Node(id=f"m{number}", spec='{"Role":"manager"}', manager_address=one, listen_port=2400)
        for number, one in enumerate(addresses)
    ]
    return initial_state(about).with_changes([Put(node) for node in nodes], 2, NOW)


@pytest.mark.parametrize(
    ("protocol", "number", "user"),
    [
        ("tcp", 2377, "managers"),
        ("tcp", 9377, "managers"),
        ("tcp", 2400, "managers"),
        ("udp", 5789, "overlay networks"),
        ("udp", 5790, "encrypted networks"),
        ("udp", 7946, "node probes"),
    ],
)
def test_reserved_port_cannot_be_published(protocol: str, number: int, user: str) -> None:
    state = with_managers("192.0.2.1:2377", "[2001:db8::2]:9377", "", data_path_port=5789)
    port = {"TargetPort": 80, "PublishedPort": number, "Protocol": protocol}
    text = (
        f"port '{number}/{protocol}' cannot be published through the routing mesh: it is reserved for "
        f"{user}; choose another port, or publish with mode=host"
    )
    with pytest.raises(InvalidArgument) as refused:
        create_service(state, "a", **endpoint(port))
    assert refused.value.message == text
    served = create_service(state, "a")
    with pytest.raises(InvalidArgument) as refused:
        update(served, "a", **endpoint(port))
    assert refused.value.message == text
    other = {"tcp": "udp", "udp": "tcp"}[protocol]
    for harmless in ({**port, "Protocol": other}, {**port, "PublishMode": "host"}):
        assert ports(create_service(state, "a", **endpoint(harmless)), "a") == [
            (harmless["Protocol"], 80, number)
        ]


def test_worker_listen_port_is_not_reserved() -> None:
    state = initial_state().with_changes(
        [Put(Node(id="w", spec='{"Role":"worker"}', listen_port=2400))], 2, NOW
    )
    assert ports(create_service(state, "a", **endpoint({"TargetPort": 80, "PublishedPort": 2400})), "a") == [
        ("tcp", 80, 2400)
    ]


def test_dynamic_ports_skip_reserved_ports() -> None:
    state = with_managers("192.0.2.1:30000", data_path_port=30001)
    state = create_service(state, "a", **endpoint({"TargetPort": 1}, {"TargetPort": 2},
                                         {"TargetPort": 1, "Protocol": "udp"}, {"TargetPort": 2, "Protocol": "udp"}))  # fmt: skip
    assert ports(state, "a") == [("tcp", 1, 30001), ("tcp", 2, 30002), ("udp", 1, 30000), ("udp", 2, 30003)]


def test_all_ports_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(published, "DYNAMIC_PORT_END", 30001)
    state = create_service(initial_state(), "a", **endpoint({"TargetPort": 1}, {"TargetPort": 2}))
    with pytest.raises(FailedPrecondition, match="all tcp ports from 30000 to 30001 are already published"):
        create_service(state, "b", **endpoint({"TargetPort": 1}))
    create_service(state, "b", **endpoint({"TargetPort": 1, "Protocol": "udp"}))


PORT = st.builds(
    Port,
    protocol=st.sampled_from(["", "tcp", "udp"]),
    target_port=st.integers(1, 4),
    published_port=st.sampled_from([0, 0, 30000, 30001, 8080]),
    publish_mode=st.sampled_from(["", "ingress", "host"]),
)


@given(st.lists(st.lists(PORT, max_size=4), max_size=4))
def test_services_never_share_an_ingress_port(asked: list[list[Port]]) -> None:
    state = initial_state()
    for number, wanted in enumerate(asked):
        explicit = [
            (entry.protocol or "tcp", entry.published_port) for entry in wanted if entry.published_port
        ]
        if len(set(explicit)) < len(explicit):
            continue  # rejected by spec validation
        try:
            found = published.resolve(state, f"s{number}", tuple(wanted), ())
        except InvalidArgument:
            continue
        item = Service(id=f"s{number}", name=f"s{number}", spec="{}", ports=found)
        # Assigned ports are stable.
        after = state.with_changes([Put(item)], state.version + 1, NOW)
        assert published.resolve(after, item.id, tuple(wanted), found) == found
        state = after
    taken = [(port.protocol, port.published_port, port.publish_mode, item.id)
             for item in state.services for port in item.ports if port.published_port]  # fmt: skip
    for protocol, number, mode, owner in taken:
        sharing = [entry for entry in taken if entry[:2] == (protocol, number) and entry[3] != owner]
        assert mode == "host" and all(entry[2] == "host" for entry in sharing) if sharing else True
    for item in state.services:
        mesh = [(port.protocol, port.published_port) for port in item.ports if port.publish_mode == "ingress"]
        assert len(set(mesh)) == len(mesh)
        assert all(number for _, number in mesh)


# ------------------------------------------------------------ address pools


def test_pools_are_stored_in_canonical_form() -> None:
    assert cluster.validate_pools(("10.1.2.3/16", " 172.16.0.0/12"), 24) == ("10.1.0.0/16", "172.16.0.0/12")
    assert cluster.validate_pools(("10.0.0.0/29",), 29) == ("10.0.0.0/29",)


@pytest.mark.parametrize(
    ("given_pools", "size", "text"),
    [
        (("10.0.0.0/8",), 30, "invalid subnet size 30: the mask length must be from 1 to 29"),
        (("10.0.0.0/8",), 0, "invalid subnet size 0"),
        (("10.0.0.0/8",), -1, "invalid subnet size -1"),
        (
            ("10.0.0.0/25",),
            24,
            "invalid address pool 10.0.0.0/25: it is smaller than one subnet of mask length 24",
        ),
        (("nope",), 24, "invalid address pool 'nope': use CIDR notation"),
        (("",), 24, "invalid address pool ''"),
        (("fd00::/8",), 24, "pools must be IPv4"),
        (("126.0.0.0/7",), 24, "loopback addresses (127.0.0.0/8) cannot be assigned to tasks"),
        (("240.0.0.0/8",), 24, "reserved addresses (240.0.0.0/4) cannot be assigned to tasks"),
        (("10.0.0.0/8", "10.9.0.0/16"), 24, "address pool 10.9.0.0/16 overlaps 10.0.0.0/8"),
    ],
)
def test_invalid_pools_are_rejected(given_pools: tuple[str, ...], size: int, text: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        cluster.validate_pools(given_pools, size)
    assert text in refused.value.message
    command = InitCluster(
        cluster=replace(CLUSTER, address_pools=given_pools, subnet_size=size), node_id="n", address="10.0.0.1",
        manager_address="", certificate="", description=NodeDescription(),
    )  # fmt: skip
    with pytest.raises(InvalidArgument, match=r"invalid subnet size|address pool"):
        cluster.init(NOW, ClusterState(), command)


def test_new_pools_are_appended() -> None:
    changes, _ = cluster.add_pools(NOW, initial_state(), AddPools(pools=("172.16.9.9/12", "192.168.0.0/16")))
    (change,) = changes
    assert isinstance(change, Put)
    assert isinstance(change.item, Cluster)
    assert change.item.address_pools == ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")
    for given_pools, text in (
        ((), "no address pool specified"),
        (("10.0.0.0/8",), "overlaps"),
        (("192.168.0.0/16", "192.168.1.0/24"), "overlaps"),
    ):
        with pytest.raises(InvalidArgument, match=text):
            cluster.add_pools(NOW, initial_state(), AddPools(pools=given_pools))
