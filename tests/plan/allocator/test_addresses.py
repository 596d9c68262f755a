"""Address allocation and release, and the resulting network tables."""

from dataclasses import replace as replace_plan

import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network import addressing
from swarmpy.plan.agent.network.endpoints import local_networks
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator.addresses import MESSAGE_PENDING_ALLOCATION
from swarmpy.plan.network import tables
from swarmpy.plan.pipeline import reconcile
from swarmpy.sim.checkers.invariants import check_transition
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec


def attached(*names: str, **rest):
    return {"Networks": [{"Target": f"network-{name}"} for name in names], **rest}


def make_harness(*names: str) -> PlanHarness:
    made = PlanHarness(make_node("w1"), make_node("w2"))
    made.create_ingress()
    for name in names:
        made.create_network(name)
    return made


def addresses(found: PlanHarness, key: str) -> list[str]:
    return [task.networks[0].addresses[0] for task in found.live(key)]


def test_vip_and_task_addresses_are_allocated_in_first_batch():
    cluster = make_harness("front")
    key = cluster.create(spec("web", 3, template=attached("front")))
    service = cluster.state.services[key]
    assert [vip.address for vip in service.vips] == ["10.0.1.2/24"]
    assert addresses(cluster, key) == ["10.0.1.3/24", "10.0.1.4/24", "10.0.1.5/24"]
    assert all(task.status.state == TaskState.ASSIGNED for task in cluster.live(key))


def test_dnsrr_has_no_vip():
    cluster = make_harness("front")
    key = cluster.create(spec("web", 1, template=attached("front"), EndpointSpec={"Mode": "dnsrr"}))
    assert cluster.state.services[key].vips == ()
    assert addresses(cluster, key) == ["10.0.1.2/24"]


def test_one_vip_per_ip_version_except_on_ingress():
    cluster = PlanHarness(make_node("w1", features=("ipv6",)))
    ingress = cluster.create_ingress()
    cluster.create_network("six", EnableIPv6=True)
    ports = {"Ports": [{"TargetPort": 80}]}
    key = cluster.create(spec("web", 1, template=attached("six"), EndpointSpec=ports))
    first = cluster.state.services[key].vips
    assert [(item.network_id, pools.ip_version(item.address)) for item in first] == [
        ("network-six", 4), ("network-six", 6), (ingress, 4),
    ]  # fmt: skip
    (entry,) = table_of(cluster, "six").services
    assert entry.vips == tuple(addressing.strip_prefix(item.address) for item in first[:2])
    cluster.update(key, spec("web", 2, template=attached("six"), EndpointSpec=ports))
    assert cluster.state.services[key].vips == first
    # A service created with only IPv4 VIPs gets its IPv6 VIP on its next change.
    cluster.put(Put(replace(cluster.state.services[key], vips=(first[0], first[2])), "as it was"))
    cluster.update(key, spec("web", 1, template=attached("six"), EndpointSpec=ports))
    assert [pools.ip_version(vip.address) for vip in cluster.state.services[key].vips] == [4, 6, 4]


def test_published_port_allocates_ingress_addresses():
    cluster = make_harness("front")
    ports = {"Ports": [{"TargetPort": 80}]}
    key = cluster.create(spec("web", 1, template=attached("front"), EndpointSpec=ports))
    (task,) = cluster.live(key)
    ingress = cluster.state.ingress_network()
    assert [place.network_id for place in task.networks] == ["network-front", ingress.id]
    assert [vip.network_id for vip in cluster.state.services[key].vips] == ["network-front", ingress.id]
    assert cluster.state.services[key].ports[0].published_port == 30000
    assert all(node.ingress for node in cluster.state.nodes)


def test_addresses_come_from_ip_range():
    cluster = make_harness()
    cluster.create_network("narrow", IPAM={"Config": [{"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.64/29"}]})
    key = cluster.create(spec("web", 4, template=attached("narrow")))
    given = [cluster.state.services[key].vips[0].address, *addresses(cluster, key)]
    assert len(given) == 5
    assert {int(item.removesuffix("/24").rpartition(".")[2]) // 8 for item in given} == {8}


@pytest.mark.parametrize("source", ["", "snat", "local"])
def test_aliases_and_source_mode_appear_in_tables(source):
    cluster = make_harness("front")
    places = {"Networks": [{"Target": "network-front", "Aliases": ["www"], "DriverOpts": {"k": "v"}}]}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080, **({"Source": source} if source else {})}]}
    key = cluster.create(spec("web", 1, template=places, EndpointSpec=ports))
    cluster.run_agents()
    (entry,) = table_of(cluster, "front").services
    assert (entry.name, entry.aliases) == ("web", ("www",))
    (task,) = cluster.running(key)
    assert task.networks[0].driver_opts == {"k": "v"}
    mesh = tables.build_table(cluster.state, cluster.state.ingress_network())
    assert [port.source for port in mesh.ports] == [source or "preserve"]


def test_update_keeps_vip_and_freed_address_is_reused_last():
    cluster = make_harness("front")
    key = cluster.create(spec("web", 2, template=attached("front")))
    vip, before = cluster.state.services[key].vips, addresses(cluster, key)
    cluster.run_agents()
    cluster.update(key, spec("web", 2, image="app:2", template=attached("front")))
    cluster.run_agents()
    for _ in range(5):
        cluster.advance(5)
        cluster.run_agents()
    assert cluster.state.services[key].vips == vip
    assert not set(before) & set(addresses(cluster, key))


@pytest.mark.parametrize("count", [3, 40])
def test_freed_address_is_reused_last_with_partial_commits(count):
    """Otherwise clients that cached it under the old name would reach a different service."""

    def part(now, state):
        decided = reconcile.plan(now, state, limit=5)
        return replace_plan(decided, changes=decided.changes[:6])

    cluster = PlanHarness(make_node("w1"), planner=part)
    names = [f"n{number}" for number in range(3)]
    for name in names:
        cluster.create_network(name)
    key = cluster.create(spec("web", count, template=attached(*names)))
    while cluster.plan().changes:
        pass
    assert len([task for task in cluster.live(key) if task.networks]) == count
    old = {place.addresses for task in cluster.live(key) for place in task.networks}
    cluster.remove(key)
    while cluster.tasks(key):
        cluster.run_agents()
        cluster.plan()
    other = cluster.create(spec("other", count, template=attached(*names)))
    while cluster.plan().changes:
        pass
    new = {place.addresses for task in cluster.live(other) for place in task.networks}
    assert len(new) == 3 * count
    assert not old & new


def test_task_on_full_network_is_pending_until_an_address_is_freed():
    cluster = make_harness()
    cluster.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
    key = cluster.create(spec("web", 5, template=attached("small")))
    cluster.run_agents()
    assert len(cluster.running(key)) == 4
    (waiting,) = [task for task in cluster.live(key) if task.status.state == TaskState.PENDING]
    assert waiting.status.message == MESSAGE_PENDING_ALLOCATION
    assert "no address is free in network small (10.9.0.0/29): all 5 are in use" in waiting.status.err
    cluster.report(cluster.running(key)[0], TaskState.FAILED)
    for _ in range(3):
        cluster.advance(6)
        cluster.run_agents()
    assert len(cluster.running(key)) == 4
    cluster.update(key, spec("web", 4, template=attached("small")))
    cluster.run_agents()
    assert len(cluster.running(key)) == 4
    assert not [task for task in cluster.live(key) if task.status.state == TaskState.PENDING]


@pytest.mark.parametrize("rest", [{"services": 30}, {"replicas": 60}, {"nodes": 300}])
def test_full_network_is_scanned_once_per_plan(monkeypatch, rest):
    """One scan per waiting task would block the leader for 30 s with a few thousand tasks."""
    planner = reconcile.Planner()
    found = PlanHarness(
        *(make_node(f"w{number}") for number in range(rest.get("nodes", 1))), planner=planner.plan
    )
    found.create_network("ingress", Ingress=True, IPAM={"Config": [{"Subnet": "10.0.0.0/24"}]})
    found.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/28"}]})
    for number in range(rest.get("services", 1)):
        found.create(spec(f"web{number}", rest.get("replicas", 0), template=attached("small")))
    other = found.create(spec("other"))
    looks, original = [], pools.next_address

    def counted(subnet, used):
        looks.append(subnet)
        return original(subnet, used)

    monkeypatch.setattr(pools, "next_address", counted)
    found.report(found.live(other)[0], TaskState.RUNNING)
    assert len(looks) == 1


def test_node_immediately_gets_address_released_by_service():
    cluster = PlanHarness(*(make_node(f"w{number}") for number in range(4)))
    cluster.create_network("mesh", Ingress=True, IPAM={"Config": [{"Subnet": "10.8.0.0/29"}]})
    key = cluster.create(spec("web", 0, EndpointSpec={"Ports": [{"TargetPort": 80}]}))
    cluster.put(Put(make_node("late")))
    cluster.plan()
    assert cluster.state.nodes["node-late"].ingress == ()
    cluster.update(key, spec("web", 0))
    assert len(cluster.state.nodes["node-late"].ingress) == 1


def test_allocation_across_networks_is_atomic():
    cluster = make_harness("front")
    cluster.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/30"}]})
    key = cluster.create(spec("web", 1, template=attached("front", "small")))
    assert not addresses_of_waiting(cluster, key)
    assert cluster.state.networks["network-front"].subnets[0].cursor == 2  # the VIP only


def addresses_of_waiting(cluster: PlanHarness, key: str):
    return [task.networks for task in cluster.live(key) if task.networks]


# ---------------------------------------------------------------- tables


def table_of(cluster: PlanHarness, name: str):
    return tables.build_table(cluster.state, cluster.state.networks[f"network-{name}"])


def test_endpoints_are_listed_before_serving_and_stop_serving_before_shutdown():
    cluster = make_harness("front")
    key = cluster.create(spec("web", 2, template=attached("front")))
    assert [endpoint.serving for endpoint in table_of(cluster, "front").endpoints] == [False, False]
    cluster.run_agents()
    found = table_of(cluster, "front")
    assert [endpoint.serving for endpoint in found.endpoints] == [True, True]
    assert [(service.name, service.vips) for service in found.services] == [("web", ("10.0.1.2",))]
    cluster.update(key, spec("web", 1, template=attached("front")))
    assert sorted(endpoint.serving for endpoint in table_of(cluster, "front").endpoints) == [False, True]


def test_suspect_node_gets_no_traffic_unless_it_is_the_last():
    cluster = make_harness("front")
    cluster.create(spec("web", 2, template=attached("front")))
    cluster.run_agents()
    cluster.set_node("w1", state=NodeState.DISCONNECTED)
    served = {endpoint.node_id for endpoint in table_of(cluster, "front").endpoints if endpoint.serving}
    assert served == {"node-w2"}
    cluster.set_node("w2", state=NodeState.DISCONNECTED)
    assert sum(endpoint.serving for endpoint in table_of(cluster, "front").endpoints) == 2


def test_leader_change_removes_no_backends():
    cluster = make_harness("front")
    cluster.create(spec("web", 2, template=attached("front")))
    cluster.run_agents()
    for name in ("w1", "w2"):
        cluster.set_node(name, state=NodeState.UNKNOWN)
    assert all(endpoint.serving for endpoint in table_of(cluster, "front").endpoints)


def test_ipv6_network_mtu_is_at_least_1280():
    """A smaller MTU from one node would break the links on all nodes. Oversized packets are fragmented."""
    cluster = make_harness("four")
    cluster.create_network("six", EnableIPv6=True)
    cluster.create(spec("web", 2, template=attached("six", "four")))
    cluster.set_node("w1", about={"mtu": 1280})
    assert (table_of(cluster, "six").mtu, table_of(cluster, "four").mtu) == (1280, 1230)


def test_smallest_link_mtu_sets_network_mtu():
    cluster = make_harness("front")
    cluster.create(spec("web", 2, template=attached("front")))
    assert table_of(cluster, "front").mtu == 1450
    cluster.set_node("w1", about={"mtu": 1400})
    assert table_of(cluster, "front").mtu == 1350
    cluster.set_node("w2", about={"mtu": 1279})  # ignored, or one node's report could break all nodes
    assert table_of(cluster, "front").mtu == 1350
    cluster.create_network("fixed", Options={"com.docker.network.driver.mtu": "9000", "encrypted": "false"})
    assert table_of(cluster, "fixed").mtu == 8950


def test_node_gets_task_networks_and_ingress_once_a_port_is_published():
    cluster = make_harness("front", "back")
    ingress = cluster.state.ingress_network()
    cluster.create(spec("web", 2, template=attached("front")))
    assert tables.node_networks(cluster.state, "node-w1") == {"network-front"}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
    only = {"Placement": {"Constraints": ["node.hostname==w2"]}}
    cluster.create(spec("api", 1, template=attached("back", **only), EndpointSpec=ports))
    assert tables.node_networks(cluster.state, "node-w1") == {"network-front", ingress.id}
    assert tables.node_networks(cluster.state, "node-w2") == {"network-front", "network-back", ingress.id}
    mesh = tables.build_table(cluster.state, ingress)
    assert [(port.published, port.target, port.source) for port in mesh.ports] == [(8080, 80, "preserve")]
    assert [node.number for node in mesh.nodes] == [2, 3]


def test_sctp_defaults_to_snat():
    cluster = make_harness("front")
    ports = [
        {"TargetPort": 80, "PublishedPort": 8080, "Protocol": protocol} for protocol in ("sctp", "tcp", "udp")
    ]
    cluster.create(spec("api", 1, template=attached("front"), EndpointSpec={"Ports": ports}))
    mesh = tables.build_table(cluster.state, cluster.state.ingress_network())
    assert {port.protocol: port.source for port in mesh.ports} == {
        "sctp": "snat", "tcp": "preserve", "udp": "preserve",
    }  # fmt: skip


# ---------------------------------------------------------------- the routing mesh over IPv6


def ingress_ipv6_flags(cluster: PlanHarness, name: str) -> list[bool]:
    """Return, for each of the node's ingress addresses, whether it is IPv6."""
    return [":" in item for item in cluster.state.nodes[f"node-{name}"].ingress]


def test_node_has_ingress_ipv6_while_its_kernel_supports_it():
    cluster = PlanHarness(make_node("w1", features=("ipv6",)), make_node("w2"))
    ingress = cluster.create_ingress()
    assert (ingress_ipv6_flags(cluster, "w1"), ingress_ipv6_flags(cluster, "w2")) == ([False, True], [False])
    first = cluster.state.nodes["node-w1"].ingress
    cluster.set_node("w2", about={"features": ("ipv6", "overlay")})
    assert ingress_ipv6_flags(cluster, "w2") == [False, True]
    cluster.set_node("w1", about={"features": ()})
    assert cluster.state.nodes["node-w1"].ingress == first[:1]
    numbers = {
        node.id: node.number
        for node in tables.build_table(cluster.state, cluster.state.networks[ingress]).nodes
    }
    assert numbers == {"node-w1": 2, "node-w2": 3}


def test_task_has_no_ingress_ipv6_on_ipv4_only_node():
    cluster = PlanHarness(make_node("w1", features=("ipv6",)), make_node("w2"))
    ingress = cluster.create_ingress()
    cluster.create_network("six", EnableIPv6=True)
    ports = {"Ports": [{"TargetPort": 80, "HostIP": "2001:DB8:0::1"}, {"TargetPort": 81, "HostIP": "Eth0.5"}]}
    cluster.create(spec("web", None, template=attached("six"), EndpointSpec=ports))
    mesh = tables.build_table(cluster.state, cluster.state.networks[ingress])
    assert {endpoint.node_id: len(endpoint.addresses) for endpoint in mesh.endpoints} == {
        "node-w1": 2,
        "node-w2": 1,
    }
    assert [port.host for port in mesh.ports] == ["2001:db8::1", "Eth0.5"]
    # On other networks IPv6 was requested explicitly, so a node without it reports an error.
    assert {len(endpoint.addresses) for endpoint in table_of(cluster, "six").endpoints} == {2}
    assert {key: one.ipv6 for key, one in local_networks({"i": mesh}, "node-w1").items()} == {"i": True}
    assert not local_networks({"i": mesh}, "node-w2")["i"].ipv6
    assert local_networks({"n": table_of(cluster, "six")}, "node-w2")["n"].ipv6


def test_ingress_drops_ipv6_when_mtu_is_too_small():
    cluster = PlanHarness(make_node("w1", features=("ipv6",)), make_node("w2", features=("ipv6",)))
    ingress = cluster.create_ingress()
    cluster.create(spec("web", None, EndpointSpec={"Ports": [{"TargetPort": 80}]}))
    for mtu, count in ((1330, 2), (1329, 1)):
        cluster.set_node("w1", about={"mtu": mtu})
        mesh = tables.build_table(cluster.state, cluster.state.networks[ingress])
        assert (mesh.mtu, {len(item.addresses) for item in (*mesh.nodes, *mesh.endpoints)}) == (
            mtu - 50,
            {count},
        )


def test_ipv4_only_ingress_gives_nodes_no_ipv6():
    cluster = PlanHarness(make_node("w1", features=("ipv6",)))
    cluster.create_network("old", Ingress=True)
    assert ingress_ipv6_flags(cluster, "w1") == [False]


def test_ingress_falls_back_to_ipv4_when_ipv6_subnet_is_full():
    cluster = PlanHarness(*(make_node(f"w{number}", features=("ipv6",)) for number in (1, 2, 3)))
    cluster.create_network(
        "tight", Ingress=True, EnableIPv6=True, IPAM={"Config": [{"Subnet": "2001:db8::/126"}]}
    )
    found = sorted(tuple(ingress_ipv6_flags(cluster, f"w{number}")) for number in (1, 2, 3))
    assert found == [(False,), (False, True), (False, True)]


def test_pending_task_joins_recreated_ingress_network():
    cluster = PlanHarness(make_node("w1", state=NodeState.DISCONNECTED))
    cluster.create_network("front")
    cluster.create(spec("db", template={"Networks": [{"Target": "network-front"}]},
                        EndpointSpec={"Ports": [{"TargetPort": 80}]}))  # fmt: skip
    before = cluster.state
    ingress = cluster.create_ingress()
    [task] = cluster.state.tasks.rows.values()
    assert [place.network_id for place in task.networks] == ["network-front", ingress]
    assert check_transition(before, cluster.state) == []


# ---------------------------------------------------------------- pools


def test_next_subnet_skips_taken_ranges():
    assert pools.next_subnet(["10.0.0.0/8"], 24, []) == "10.0.0.0/24"
    assert pools.next_subnet(["10.0.0.0/8"], 24, ["10.0.0.0/24", "10.0.1.0/25"]) == "10.0.2.0/24"
    assert pools.next_subnet(["10.0.0.0/23"], 24, ["10.0.0.0/16"]) is None
    assert pools.next_subnet(["10.0.0.0/24", "10.7.0.0/16"], 24, ["10.0.0.0/20"]) == "10.7.0.0/24"
    assert pools.next_subnet(["10.0.0.0/24"], 20, []) is None


@pytest.mark.parametrize(
    ("subnet", "ip_range", "start", "count"),
    [
        ("10.0.0.0/29", "", 1, 6),
        ("10.0.0.0/30", "", 1, 2),
        ("fd00::/64", "", 1, 65535),
        ("10.0.0.0/24", "10.0.0.64/26", 64, 64),
        ("10.0.0.0/24", "10.0.0.128/25", 128, 127),
        ("10.0.0.0/8", "10.0.0.0/12", 1, 65535),
        ("10.0.0.0/8", "10.5.0.0/24", 5 * 65536, 256),
        ("10.0.0.0/8", "10.16.0.0/12", 16 * 65536, 65535),
        ("fd00::/64", "fd00::5:0:0:0/80", 5 << 48, 65535),
    ],
)
def test_offsets(subnet, ip_range, start, count):
    """An IP range beyond the subnet's first 65,536 addresses must be allocatable."""
    first, last = pools._offset_range(pools.Subnet(subnet=subnet, gateway="", ip_range=ip_range))
    assert (first, last - first + 1) == (start, count)
