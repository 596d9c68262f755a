"""While an update changes a target port, each task is reached on the port from its own spec."""

import json

import pytest

from swarmpy.model import codec
from swarmpy.model.network import addressing
from swarmpy.model.network.tables import NetworkTable
from swarmpy.model.objects import AllocatedPort
from swarmpy.plan.agent.network import local_tables
from swarmpy.plan.network import tables
from swarmpy.plan.network.target_ports import target_overrides
from tests.plan.harness import PlanHarness, make_node, spec


def raw(published: int, target: int, **more: object) -> dict[str, object]:
    return {"TargetPort": target, **({"PublishedPort": published} if published else {}), **more}


def web(*ports: dict[str, object], tag: str = "1") -> str:
    slowly = {"UpdateConfig": {"Parallelism": 1, "Order": "stop-first", "Delay": 30 * 10**9}}
    template = {"ContainerSpec": {"Image": f"web:{tag}"}}
    return spec("web", 2, template=template, EndpointSpec={"Ports": list(ports)}, **slowly)


def backend_ports(cluster: PlanHarness) -> dict[int, dict[str, int]]:
    """Return node w1's backends as {published port: {address: target port}}."""
    table = tables.build_table(cluster.state, cluster.state.ingress_network())
    made = local_tables.desired_mesh(table, "node-w1")
    return {port.published: port.backend_ports() for port in made.ports}


def addresses(cluster: PlanHarness, key: str) -> dict[str, int]:
    """Return the spec version of each serving task, by ingress address."""
    ingress = cluster.state.ingress_network().id
    return {
        addressing.strip_prefix(place.addresses[0]): task.endpoint_view.ports[0].target_port
        for task in cluster.running(key)
        for place in task.networks
        if place.network_id == ingress
    }


def test_target_port_update_keeps_old_tasks_reachable():
    cluster = PlanHarness(make_node("w1"), make_node("w2"))
    cluster.create_ingress()
    key = cluster.create(web(raw(80, 8080)))
    cluster.run_agents()
    before = addresses(cluster, key)
    assert backend_ports(cluster) == {80: before}
    assert set(before.values()) == {8080}
    cluster.update(key, web(raw(80, 9090), raw(443, 9443)))
    mixed = 0
    for _ in range(40):
        now = addresses(cluster, key)
        assert now, "one of two is always there"
        assert backend_ports(cluster) == {
            80: now,
            443: {address: 9443 for address, target in now.items() if target == 9090},
        }
        mixed += len(set(now.values())) == 2
        cluster.run_agents()
        cluster.advance(5)
    assert mixed
    assert set(addresses(cluster, key).values()) == {9090}
    table = tables.build_table(cluster.state, cluster.state.ingress_network())
    assert b"targets" not in codec.encode(table), "tables do not grow by it"


def test_table_without_targets_field_is_decoded():
    cluster = PlanHarness(make_node("w1"))
    cluster.create_ingress()
    cluster.create(web(raw(80, 8080)))
    cluster.run_agents()
    table = tables.build_table(cluster.state, cluster.state.ingress_network())
    assert codec.decode(NetworkTable, codec.encode(table)) == table


@pytest.mark.parametrize(
    ("old", "new", "wanted"),
    [
        ([raw(80, 8080)], [(80, 8080)], {}),
        ([raw(80, 8080)], [(80, 9090)], {80: 8080}),
        ([raw(80, 8080)], [(80, 8080), (443, 8443)], {443: 0}),
        ([raw(80, 8080)], [(81, 8080)], {}),
        ([raw(80, 8080, Protocol="udp")], [(80, 8080)], {80: 0}),
        ([raw(80, 8080), raw(81, 8081)], [(80, 8081), (81, 8080)], {80: 8080, 81: 8081}),
        ([], [(80, 8080)], {80: 0}),
        # Dynamically assigned port numbers are not in a task's spec.
        ([raw(0, 8080)], [(30000, 8080)], {}),
        ([raw(0, 8080)], [(30000, 9090)], {30000: 8080}),
        ([raw(0, 8080)], [(30000, 9090), (80, 8080)], {30000: 8080}),
        ([raw(0, 1), raw(0, 2)], [(30001, 2), (30000, 3)], {30000: 1}),
        ([raw(0, 1)], [(30000, 2), (30001, 3)], {30000: 1, 30001: 0}),
        ([raw(0, 1, PublishMode="host")], [(30000, 2)], {30000: 0}),
        ([raw(0, 8080)], [(80, 9090)], {80: 0}),
    ],
)
def test_target_overrides(
    old: list[dict[str, object]], new: list[tuple[int, int]], wanted: dict[int, int]
) -> None:
    ports = [AllocatedPort(published_port=published, target_port=target) for published, target in new]
    ports.append(AllocatedPort(published_port=99, target_port=99, publish_mode="host"))
    found = target_overrides(json.dumps({"Ports": old}), ports)
    assert found == tuple(("tcp", published, target) for published, target in wanted.items())
