"""Addresses and tables: who gets which, when they are free again, what nodes are told."""

from __future__ import annotations

from dataclasses import replace as replace_plan

import pytest
from msgspec.structs import replace

from swarmpy.model import addressing
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan import reconcile
from swarmpy.plan.agent.network.endpoints import local_networks
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator.addresses import MESSAGE
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from swarmpy.state.invariants import check_transition
from tests.plan.harness import Stage, node, spec


def attached(*names: str, **rest):
    return {"Networks": [{"Target": f"network-{name}"} for name in names], **rest}


def stage(*names: str) -> Stage:
    made = Stage(node("w1"), node("w2"))
    made.ingress()
    for name in names:
        made.network(name)
    return made


def addresses(found: Stage, key: str) -> list[str]:
    return [task.networks[0].addresses[0] for task in found.live(key)]


def test_a_service_has_a_vip_and_each_task_an_address_in_the_first_batch():
    cluster = stage("front")
    key = cluster.create(spec("web", 3, template=attached("front")))
    service = cluster.world.services[key]
    assert [vip.address for vip in service.vips] == ["10.0.1.2/24"]
    assert addresses(cluster, key) == ["10.0.1.3/24", "10.0.1.4/24", "10.0.1.5/24"]
    assert all(task.status.state == TaskState.ASSIGNED for task in cluster.live(key))


def test_dnsrr_has_no_vip():
    cluster = stage("front")
    key = cluster.create(spec("web", 1, template=attached("front"), EndpointSpec={"Mode": "dnsrr"}))
    assert cluster.world.services[key].vips == ()
    assert addresses(cluster, key) == ["10.0.1.2/24"]


def test_a_service_has_a_vip_of_each_version_that_its_network_has_but_in_the_mesh():
    cluster = Stage(node("w1", features=("ipv6",)))
    ingress = cluster.ingress()
    cluster.network("six", EnableIPv6=True)
    ports = {"Ports": [{"TargetPort": 80}]}
    key = cluster.create(spec("web", 1, template=attached("six"), EndpointSpec=ports))
    first = cluster.world.services[key].vips
    assert [(one.network_id, pools.version(one.address)) for one in first] == [
        ("network-six", 4), ("network-six", 6), (ingress, 4),
    ]  # fmt: skip
    (entry,) = table_of(cluster, "six").services
    assert entry.vips == tuple(addressing.bare(one.address) for one in first[:2])
    cluster.update(key, spec("web", 2, template=attached("six"), EndpointSpec=ports))
    assert cluster.world.services[key].vips == first
    # One that was made when virtual addresses were IPv4 only gets the other one with its next change.
    cluster.put(Put(replace(cluster.world.services[key], vips=(first[0], first[2])), "as it was"))
    cluster.update(key, spec("web", 1, template=attached("six"), EndpointSpec=ports))
    assert [pools.version(one.address) for one in cluster.world.services[key].vips] == [4, 6, 4]


def test_a_published_port_brings_places_in_the_ingress_network():
    cluster = stage("front")
    ports = {"Ports": [{"TargetPort": 80}]}
    key = cluster.create(spec("web", 1, template=attached("front"), EndpointSpec=ports))
    (task,) = cluster.live(key)
    ingress = cluster.world.ingress_network()
    assert [place.network_id for place in task.networks] == ["network-front", ingress.id]
    assert [vip.network_id for vip in cluster.world.services[key].vips] == ["network-front", ingress.id]
    assert cluster.world.services[key].ports[0].published_port == 30000
    assert all(one.ingress for one in cluster.world.nodes)


def test_addresses_come_from_the_range_that_was_given():
    cluster = stage()
    cluster.network("narrow", IPAM={"Config": [{"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.64/29"}]})
    key = cluster.create(spec("web", 4, template=attached("narrow")))
    given = [cluster.world.services[key].vips[0].address, *addresses(cluster, key)]
    assert len(given) == 5
    assert {int(one.removesuffix("/24").rpartition(".")[2]) // 8 for one in given} == {8}


@pytest.mark.parametrize("source", ["", "snat", "local"])
def test_what_a_spec_says_of_names_and_sources_reaches_the_nodes(source):
    cluster = stage("front")
    places = {"Networks": [{"Target": "network-front", "Aliases": ["www"], "DriverOpts": {"k": "v"}}]}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080, **({"Source": source} if source else {})}]}
    key = cluster.create(spec("web", 1, template=places, EndpointSpec=ports))
    cluster.agents()
    (entry,) = table_of(cluster, "front").services
    assert (entry.name, entry.aliases) == ("web", ("www",))
    (task,) = cluster.running(key)
    assert task.networks[0].driver_opts == {"k": "v"}
    mesh = tables.table(cluster.world, cluster.world.ingress_network())
    assert [port.source for port in mesh.ports] == [source or "preserve"]


def test_an_update_keeps_the_vip_and_a_freed_address_comes_round_last():
    cluster = stage("front")
    key = cluster.create(spec("web", 2, template=attached("front")))
    vip, before = cluster.world.services[key].vips, addresses(cluster, key)
    cluster.agents()
    cluster.update(key, spec("web", 2, image="app:2", template=attached("front")))
    cluster.agents()
    for _ in range(5):
        cluster.pass_time(5)
        cluster.agents()
    assert cluster.world.services[key].vips == vip
    assert not set(before) & set(addresses(cluster, key))


@pytest.mark.parametrize("count", [3, 40])
def test_a_freed_address_comes_round_last_also_where_only_a_part_of_each_plan_is_committed(count):
    """Clients that know it by an old name would reach another service at once."""

    def part(now, world):
        decided = reconcile.plan(now, world, most=5)
        return replace_plan(decided, changes=decided.changes[:6])

    cluster = Stage(node("w1"), planner=part)
    names = [f"n{number}" for number in range(3)]
    for name in names:
        cluster.network(name)
    key = cluster.create(spec("web", count, template=attached(*names)))
    while cluster.plan().changes:
        pass
    assert len([task for task in cluster.live(key) if task.networks]) == count
    old = {place.addresses for task in cluster.live(key) for place in task.networks}
    cluster.remove(key)
    while cluster.tasks(key):
        cluster.agents()
        cluster.plan()
    other = cluster.create(spec("other", count, template=attached(*names)))
    while cluster.plan().changes:
        pass
    new = {place.addresses for task in cluster.live(other) for place in task.networks}
    assert len(new) == 3 * count
    assert not old & new


def test_a_full_network_is_a_sentence_on_the_task_that_waits_and_a_free_address_ends_it():
    cluster = stage()
    cluster.network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
    key = cluster.create(spec("web", 5, template=attached("small")))
    cluster.agents()
    assert len(cluster.running(key)) == 4
    (waiting,) = [task for task in cluster.live(key) if task.status.state == TaskState.PENDING]
    assert waiting.status.message == MESSAGE
    assert "no address is free in network small (10.9.0.0/29): all 5 are in use" in waiting.status.err
    cluster.report(cluster.running(key)[0], TaskState.FAILED)
    for _ in range(3):
        cluster.pass_time(6)
        cluster.agents()
    assert len(cluster.running(key)) == 4
    cluster.update(key, spec("web", 4, template=attached("small")))
    cluster.agents()
    assert len(cluster.running(key)) == 4
    assert not [task for task in cluster.live(key) if task.status.state == TaskState.PENDING]


@pytest.mark.parametrize("rest", [{"services": 30}, {"replicas": 60}, {"nodes": 300}])
def test_a_full_network_is_looked_through_once_for_all_who_wait(monkeypatch, rest):
    """It was once for each of them, in each plan: with some thousands the leader was silent for half a minute."""
    planner = reconcile.Planner()
    found = Stage(*(node(f"w{number}") for number in range(rest.get("nodes", 1))), planner=planner.plan)
    found.ingress()
    found.network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/28"}]})
    for number in range(rest.get("services", 1)):
        found.create(spec(f"web{number}", rest.get("replicas", 0), template=attached("small")))
    other = found.create(spec("other"))
    looks, original = [], pools.take

    def counted(subnet, used):
        looks.append(subnet)
        return original(subnet, used)

    monkeypatch.setattr(pools, "take", counted)
    found.report(found.live(other)[0], TaskState.RUNNING)
    assert len(looks) == 1


def test_a_node_takes_the_address_that_a_service_gives_up_at_once():
    cluster = Stage(*(node(f"w{number}") for number in range(4)))
    cluster.network("mesh", Ingress=True, IPAM={"Config": [{"Subnet": "10.8.0.0/29"}]})
    key = cluster.create(spec("web", 0, EndpointSpec={"Ports": [{"TargetPort": 80}]}))
    cluster.put(Put(node("late")))
    cluster.plan()
    assert cluster.world.nodes["node-late"].ingress == ()
    cluster.update(key, spec("web", 0))
    assert len(cluster.world.nodes["node-late"].ingress) == 1


def test_two_networks_give_all_or_nothing():
    cluster = stage("front")
    cluster.network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/30"}]})
    key = cluster.create(spec("web", 1, template=attached("front", "small")))
    assert not addresses_of_waiting(cluster, key)
    assert cluster.world.networks["network-front"].subnets[0].cursor == 2  # the VIP only


def addresses_of_waiting(cluster: Stage, key: str):
    return [task.networks for task in cluster.live(key) if task.networks]


# ---------------------------------------------------------------- tables


def table_of(cluster: Stage, name: str):
    return tables.table(cluster.world, cluster.world.networks[f"network-{name}"])


def test_a_table_tells_endpoints_before_they_serve_and_takes_them_out_before_they_stop():
    cluster = stage("front")
    key = cluster.create(spec("web", 2, template=attached("front")))
    assert [one.serving for one in table_of(cluster, "front").endpoints] == [False, False]
    cluster.agents()
    found = table_of(cluster, "front")
    assert [one.serving for one in found.endpoints] == [True, True]
    assert [(one.name, one.vips) for one in found.services] == [("web", ("10.0.1.2",))]
    cluster.update(key, spec("web", 1, template=attached("front")))
    assert sorted(one.serving for one in table_of(cluster, "front").endpoints) == [False, True]


def test_a_suspect_node_leaves_traffic_unless_nothing_else_is_left():
    cluster = stage("front")
    cluster.create(spec("web", 2, template=attached("front")))
    cluster.agents()
    cluster.set_node("w1", state=NodeState.DISCONNECTED)
    served = {one.node_id for one in table_of(cluster, "front").endpoints if one.serving}
    assert served == {"node-w2"}
    cluster.set_node("w2", state=NodeState.DISCONNECTED)
    assert sum(one.serving for one in table_of(cluster, "front").endpoints) == 2


def test_a_change_of_leader_takes_nothing_out_of_traffic():
    cluster = stage("front")
    cluster.create(spec("web", 2, template=attached("front")))
    cluster.agents()
    for name in ("w1", "w2"):
        cluster.set_node(name, state=NodeState.UNKNOWN)
    assert all(one.serving for one in table_of(cluster, "front").endpoints)


def test_a_network_with_ipv6_is_not_made_too_narrow_for_it():
    """No node could make its links, nor keep them, because of the one. What is too large is fragmented there."""
    cluster = stage("four")
    cluster.network("six", EnableIPv6=True)
    cluster.create(spec("web", 2, template=attached("six", "four")))
    cluster.set_node("w1", about={"mtu": 1280})
    assert (table_of(cluster, "six").mtu, table_of(cluster, "four").mtu) == (1280, 1230)


def test_the_narrowest_node_sets_the_mtu():
    cluster = stage("front")
    cluster.create(spec("web", 2, template=attached("front")))
    assert table_of(cluster, "front").mtu == 1450
    cluster.set_node("w1", about={"mtu": 1400})
    assert table_of(cluster, "front").mtu == 1350
    cluster.set_node("w2", about={"mtu": 1279})  # else one word of one node would be enough to cut off all
    assert table_of(cluster, "front").mtu == 1350
    cluster.network("fixed", Options={"com.docker.network.driver.mtu": "9000", "encrypted": "false"})
    assert table_of(cluster, "fixed").mtu == 8950


def test_a_node_carries_the_networks_of_its_tasks_and_the_mesh_once_a_port_is_published():
    cluster = stage("front", "back")
    ingress = cluster.world.ingress_network()
    cluster.create(spec("web", 2, template=attached("front")))
    assert tables.of_node(cluster.world, "node-w1") == {"network-front"}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
    only = {"Placement": {"Constraints": ["node.hostname==w2"]}}
    cluster.create(spec("api", 1, template=attached("back", **only), EndpointSpec=ports))
    assert tables.of_node(cluster.world, "node-w1") == {"network-front", ingress.id}
    assert tables.of_node(cluster.world, "node-w2") == {"network-front", "network-back", ingress.id}
    mesh = tables.table(cluster.world, ingress)
    assert [(one.published, one.target, one.source) for one in mesh.ports] == [(8080, 80, "preserve")]
    assert [one.number for one in mesh.nodes] == [2, 3]


def test_an_sctp_program_answers_to_the_node_that_the_client_came_through():
    cluster = stage("front")
    ports = [
        {"TargetPort": 80, "PublishedPort": 8080, "Protocol": protocol} for protocol in ("sctp", "tcp", "udp")
    ]
    cluster.create(spec("api", 1, template=attached("front"), EndpointSpec={"Ports": ports}))
    mesh = tables.table(cluster.world, cluster.world.ingress_network())
    assert {one.protocol: one.source for one in mesh.ports} == {
        "sctp": "snat", "tcp": "preserve", "udp": "preserve",
    }  # fmt: skip


# ---------------------------------------------------------------- the routing mesh over IPv6


def ways(cluster: Stage, name: str) -> list[bool]:
    """By address of the node in the ingress network: whether it is an IPv6 one."""
    return [":" in one for one in cluster.world.nodes[f"node-{name}"].ingress]


def test_a_node_has_ipv6_in_the_mesh_while_its_kernel_has_it():
    cluster = Stage(node("w1", features=("ipv6",)), node("w2"))
    ingress = cluster.ingress()
    assert (ways(cluster, "w1"), ways(cluster, "w2")) == ([False, True], [False])
    first = cluster.world.nodes["node-w1"].ingress
    cluster.set_node("w2", about={"features": ("ipv6", "overlay")})
    assert ways(cluster, "w2") == [False, True]
    cluster.set_node("w1", about={"features": ()})
    assert cluster.world.nodes["node-w1"].ingress == first[:1]
    numbers = {
        one.id: one.number for one in tables.table(cluster.world, cluster.world.networks[ingress]).nodes
    }
    assert numbers == {"node-w1": 2, "node-w2": 3}


def test_a_task_has_no_ipv6_in_the_mesh_on_a_node_without():
    cluster = Stage(node("w1", features=("ipv6",)), node("w2"))
    ingress = cluster.ingress()
    cluster.network("six", EnableIPv6=True)
    ports = {"Ports": [{"TargetPort": 80, "HostIP": "2001:DB8:0::1"}, {"TargetPort": 81, "HostIP": "Eth0.5"}]}
    cluster.create(spec("web", None, template=attached("six"), EndpointSpec=ports))
    mesh = tables.table(cluster.world, cluster.world.networks[ingress])
    assert {one.node_id: len(one.addresses) for one in mesh.endpoints} == {"node-w1": 2, "node-w2": 1}
    assert [one.host for one in mesh.ports] == ["2001:db8::1", "Eth0.5"]
    # Elsewhere IPv6 is what the network's user asked for: who cannot, says so.
    assert {len(one.addresses) for one in table_of(cluster, "six").endpoints} == {2}
    assert {key: one.ipv6 for key, one in local_networks({"i": mesh}, "node-w1").items()} == {"i": True}
    assert not local_networks({"i": mesh}, "node-w2")["i"].ipv6
    assert local_networks({"n": table_of(cluster, "six")}, "node-w2")["n"].ipv6


def test_the_mesh_does_without_ipv6_where_links_are_too_narrow_for_it():
    cluster = Stage(node("w1", features=("ipv6",)), node("w2", features=("ipv6",)))
    ingress = cluster.ingress()
    cluster.create(spec("web", None, EndpointSpec={"Ports": [{"TargetPort": 80}]}))
    for mtu, count in ((1330, 2), (1329, 1)):
        cluster.set_node("w1", about={"mtu": mtu})
        mesh = tables.table(cluster.world, cluster.world.networks[ingress])
        assert (mesh.mtu, {len(one.addresses) for one in (*mesh.nodes, *mesh.endpoints)}) == (
            mtu - 50,
            {count},
        )


def test_an_ingress_network_without_ipv6_gives_nodes_none():
    cluster = Stage(node("w1", features=("ipv6",)))
    cluster.network("old", Ingress=True)
    assert ways(cluster, "w1") == [False]


def test_a_full_ipv6_subnet_leaves_the_mesh_over_ipv4():
    cluster = Stage(*(node(f"w{number}", features=("ipv6",)) for number in (1, 2, 3)))
    cluster.network("tight", Ingress=True, EnableIPv6=True, IPAM={"Config": [{"Subnet": "2001:db8::/126"}]})
    found = sorted(tuple(ways(cluster, f"w{number}")) for number in (1, 2, 3))
    assert found == [(False,), (False, True), (False, True)]


def test_a_task_that_waits_for_a_node_joins_the_ingress_network_that_comes_back():
    cluster = Stage(node("w1", state=NodeState.DISCONNECTED))
    cluster.network("front")
    cluster.create(spec("db", template={"Networks": [{"Target": "network-front"}]},
                        EndpointSpec={"Ports": [{"TargetPort": 80}]}))  # fmt: skip
    before = cluster.world
    ingress = cluster.ingress()
    [task] = cluster.world.tasks.rows.values()
    assert [place.network_id for place in task.networks] == ["network-front", ingress]
    assert check_transition(before, cluster.world) == []


# ---------------------------------------------------------------- pools


def test_subnets_in_order_around_what_is_taken():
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
    """Ranges beyond the first 65,536 addresses had none to give."""
    first, last = pools._offsets(pools.Subnet(subnet=subnet, gateway="", ip_range=ip_range))
    assert (first, last - first + 1) == (start, count)
