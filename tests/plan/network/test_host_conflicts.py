"""What hosts use: validation of their reports, allocation around it, warnings and diagnostics."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import CreateNetwork, CreateService, InitCluster, ObserveNode, UpdateService
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.diagnostics import NodeReport
from swarmpy.model.network.host_usage import (
    MAX_PORTS,
    MAX_ROUTES,
    HostAddress,
    HostPort,
    HostRoute,
    HostUsage,
)
from swarmpy.model.objects import NodeDescription
from swarmpy.model.specs import service_view
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.network import diagnostics, host_conflicts
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import START, PlanHarness, make_cluster, make_node, spec

ADDRESSES = (HostAddress("eth0", "192.0.2.1"), HostAddress("eth1", "198.51.100.1"))
SSHD = HostPort(2222, 2222, "tcp", "", "program sshd")


def cluster(*ports: HostPort, routes: tuple[str, ...] = (), **w1: Any) -> PlanHarness:
    """Return a cluster in which w1 uses the ports and routes, and w2 nothing."""
    usage = HostUsage(
        ports=ports, addresses=ADDRESSES, routes=tuple(HostRoute(item, "tun0") for item in routes)
    )
    harness = PlanHarness(
        make_node("w1", **{"host": usage, **w1}), make_node("w2", host=HostUsage(addresses=ADDRESSES[:1]))
    )
    harness.create_ingress()
    return harness


def submit(harness: PlanHarness, command: Any) -> str:
    """Admit a command and return its warnings."""
    changes, result = admit(harness.now, harness.state, command, {})
    harness.put(*changes)
    harness.plan()
    return "\n".join(result.warnings)


def web(*ports: dict[str, Any], only_on: str = "") -> str:
    placement = {"Placement": {"Constraints": [f"node.hostname=={only_on}"]}} if only_on else {}
    return spec(
        "web", template=placement, EndpointSpec={"Ports": [{"TargetPort": 80, **one} for one in ports]}
    )


def publish(harness: PlanHarness, only_on: str = "", **port: Any) -> str:
    return submit(
        harness, CreateService(id="web", spec=web({"PublishedPort": 2222, **port}, only_on=only_on))
    )


def create_network(harness: PlanHarness, **raw: Any) -> tuple[str, str]:
    """Return the new network's subnet and the warnings."""
    text = json.dumps({"Name": "back", "Driver": "overlay", **raw})
    warnings = submit(harness, CreateNetwork(id="back", spec=text))
    return harness.state.networks["back"].subnets[0].subnet, warnings


def doctor(harness: PlanHarness, fresh: HostUsage | None = None) -> list[tuple[str, str]]:
    """Return the kind and node of the findings about hosts."""
    state, reports = harness.state, {"node-w1": NodeReport(node_id="node-w1", host=fresh)}
    data = diagnostics.DiagnosticInput(state, state, tuple(item.id for item in state.networks), reports, ())
    return [(item.kind, item.node) for item in diagnostics.diagnose(data) if "table" not in item.what]


@pytest.mark.parametrize(
    ("bound", "port", "conflict"),
    [
        ("", {}, True),
        ("", {"Protocol": "udp"}, False),
        ("", {"PublishedPort": 2223}, False),
        ("", {"HostIP": "eth1"}, True),
        ("", {"PublishMode": "host"}, True),
        ("", {"PublishMode": "host", "only_on": "w2"}, False),
        ("", {"only_on": "w2"}, True),
        ("192.0.2.1", {"HostIP": "eth0"}, True),
        ("192.0.2.1", {"HostIP": "eth1"}, False),
        ("192.0.2.1", {"HostIP": "198.51.100.1"}, False),
        ("192.0.2.1", {"HostIP": "0.0.0.0", "PublishMode": "host"}, True),
        ("127.0.0.1", {}, True),
        ("127.0.0.53", {}, False),
        ("127.0.0.53", {"PublishMode": "host"}, True),
    ],
)
def test_explicit_port_warns_with_node_and_owner(bound: str, port: dict[str, Any], conflict: bool) -> None:
    warnings = publish(cluster(HostPort(2222, 2222, "tcp", bound, "program sshd")), **port)
    assert bool(warnings) == conflict
    assert ("program sshd" in warnings and "on node w1:" in warnings) == conflict


def refusal(harness: PlanHarness, **port: Any) -> str:
    view = service_view(web({"PublishedPort": 2222, **port}))
    return str(host_conflicts.takeover_error(harness.state, view) or "")


@pytest.mark.parametrize(
    ("bound", "port", "refused"),
    [
        ("", {}, True),
        ("", {"Protocol": ""}, True),
        ("", {"Protocol": "udp"}, False),
        ("", {"PublishedPort": 0}, False),
        ("", {"PublishMode": "host"}, False),
        ("192.0.2.1", {"HostIP": "eth0"}, True),
        ("192.0.2.1", {"HostIP": "eth1"}, False),
        ("127.0.0.53", {}, False),
        ("2001:db8::1", {}, True),
    ],
)
def test_a_port_is_refused_if_a_program_would_lose_connections(bound, port, refused):
    error = refusal(cluster(HostPort(2222, 2222, "tcp", bound, "program sshd")), **port)
    assert all(word in error for word in ("sshd", "node w1", "host_ip")) if refused else not error


def test_a_mesh_without_ipv6_takes_nothing_from_a_program_on_an_ipv6_address():
    harness = cluster(HostPort(2222, 2222, "tcp", "2001:db8::1", "program sshd"))
    ingress = harness.state.ingress_network()
    harness.put(Put(replace(ingress, subnets=ingress.subnets[:1])))
    assert not refusal(harness)


@pytest.mark.parametrize(
    ("published", "wanted", "refused"),
    [
        ({}, {"TargetPort": 81}, False),
        ({}, {"HostIP": "eth0"}, False),
        ({"HostIP": "eth0"}, {"HostIP": "eth0"}, False),
        ({"HostIP": "eth1"}, {}, True),
        ({"Protocol": "udp"}, {}, True),
        ({"PublishMode": "host", "only_on": "w2"}, {}, True),
    ],
)
def test_only_what_the_mesh_does_not_take_yet_is_refused(published, wanted, refused):
    harness = cluster(SSHD)
    publish(harness, **published)
    assert bool(refusal(harness, **wanted)) == refused


def test_update_and_rollback_warn_only_about_added_ports() -> None:
    harness = cluster(SSHD)

    def update(number: int, rollback: str = "") -> str:
        version, text = harness.state.services["web"].version, web({"PublishedPort": number})
        return submit(harness, UpdateService(service="web", version=version, spec=text, rollback=rollback))

    assert not publish(harness, PublishedPort=80)
    assert "sshd" in update(2222)
    assert not update(2222)
    assert not update(80)
    assert "sshd" in update(80, "previous")


def test_dynamic_ports_avoid_hosts_and_never_move() -> None:
    harness = cluster(HostPort(29000, 30004, "tcp"))
    assert not submit(harness, CreateService(id="web", spec=web({}, {"Protocol": "udp"})))
    assert [port.published_port for port in harness.state.services["web"].ports] == [30005, 30000]
    everything = NodeDescription(hostname="w1", host=HostUsage(ports=(HostPort(1, 65535, "tcp"),)))
    submit(harness, ObserveNode(node="node-w1", state=NodeState.READY, description=everything))
    version, text = harness.state.services["web"].version, web({}, {"TargetPort": 81})
    assert "port 30000/tcp" in submit(harness, UpdateService(service="web", version=version, spec=text))
    assert [port.published_port for port in harness.state.services["web"].ports] == [30005, 30000]


@pytest.mark.parametrize(
    ("port", "missing"),
    [
        ({"HostIP": "203.0.113.9"}, True),
        ({"HostIP": "eht0"}, True),
        ({"HostIP": "eth1"}, False),
        ({"HostIP": "198.51.100.1"}, False),
        ({"HostIP": "127.0.1.1"}, False),
        ({"HostIP": "eth1", "PublishMode": "host", "only_on": "w2"}, True),
    ],
)
def test_address_that_no_node_has(port: dict[str, Any], missing: bool) -> None:
    harness = cluster()
    assert ("is unreachable" in publish(harness, **port)) == missing
    explanation = explain(harness.state, "web")
    assert ("a published port has a problem" in explanation.summary) == missing
    assert any(port["HostIP"] in note for note in explanation.notes) == missing
    assert doctor(harness) == ([("problem", "all nodes")] if missing else [])


def test_old_nodes_may_have_any_address_and_down_nodes_use_nothing() -> None:
    assert not publish(cluster(host=None), HostIP="eth7")
    assert not publish(cluster(SSHD, state=NodeState.DOWN))


def test_doctor_prefers_fresh_reports() -> None:
    harness = cluster()
    publish(harness)
    assert doctor(harness) == []
    assert doctor(harness, HostUsage(ports=(SSHD,), routes=(HostRoute("nonsense"),))) == [("problem", "w1")]
    harness = cluster(SSHD)
    publish(harness)
    assert doctor(harness) == [("problem", "w1")]
    assert doctor(harness, HostUsage()) == []


@pytest.mark.parametrize(("only_on", "kind"), [("w1", "problem"), ("", "note")])
def test_host_mode_conflict_is_a_problem_only_where_a_task_is(only_on: str, kind: str) -> None:
    harness = cluster(SSHD, availability="active" if only_on else "pause")
    publish(harness, only_on, PublishMode="host")
    assert doctor(harness) == [(kind, "w1")]


def test_warnings_are_bounded() -> None:
    ports = ({"PublishedPort": number} for number in range(1000, 1050))
    warnings = submit(cluster(HostPort(1, 2000, "tcp")), CreateService(id="web", spec=web(*ports)))
    assert warnings.splitlines()[host_conflicts.MAX_MESSAGES :] == [
        "40 more conflicts: run 'swarmpy net doctor'"
    ]


def test_automatic_subnets_avoid_routes() -> None:
    assert create_network(cluster(routes=("10.0.0.0/16", "10.1.0.7/32"))) == ("10.1.1.0/24", "")


def test_route_to_the_whole_pool_does_not_prevent_allocation() -> None:
    subnet, warnings = create_network(cluster(routes=("10.0.0.0/8", "10.0.0.0/16")))
    assert subnet == "10.1.0.0/24"
    assert "overlaps the route to 10.0.0.0/8 (tun0) on node w1" in warnings


def test_explicit_subnet_warns() -> None:
    harness = cluster(routes=("172.20.0.0/16",))
    subnet, warnings = create_network(harness, IPAM={"Config": [{"Subnet": "172.20.5.0/24"}]})
    assert subnet == "172.20.5.0/24"
    assert "overlaps the route to 172.20.0.0/16 (tun0) on node w1" in warnings
    assert doctor(harness) == [("note", "w1")]


@pytest.mark.parametrize(
    ("routes", "subnet"),
    [
        ("10.255.0.0/16", "10.254.192.0/18"),
        ("10.0.0.0/8 10.255.130.0/24", "10.255.64.0/18"),
        ("10.128.0.0/9 10.127.0.9/32", "10.127.192.0/18"),
    ],
)
def test_first_ingress_network_avoids_routes(routes: str, subnet: str) -> None:
    command = InitCluster(
        cluster=make_cluster(), node_id="m1", address="10.0.9.1", manager_address="10.0.9.1:2377", certificate="",
        description=NodeDescription(host=HostUsage(routes=tuple(map(HostRoute, routes.split())))),
    )  # fmt: skip
    changes, _ = admit(START, ClusterState(), command, {})
    [ingress] = ClusterState().with_changes(changes, 1, START).networks
    assert ingress.subnets[0].subnet == subnet


@pytest.mark.parametrize(
    ("advertised", "settings", "subnet"),
    [
        ("10.255.1.7", {}, "10.254.192.0/18"),
        ("192.0.2.1", {}, "10.254.192.0/18"),
        ("2001:db8::1", {}, "10.254.192.0/18"),
        ("10.254.5.5", {}, "10.253.192.0/18"),
        ("10.255.1.7", {"address_pools": ("10.0.0.0/8", "172.30.0.0/16")}, "10.254.192.0/18"),
        ("10.255.1.7", {"explicit_pools": True}, "10.255.128.0/18"),
        ("10.255.1.7", {"address_pools": ("10.255.200.0/21",)}, "10.255.206.0/23"),
    ],
)
def test_only_the_default_pool_avoids_a_clouds_other_subnets(
    advertised: str, settings: dict, subnet: str
) -> None:
    host = HostUsage(addresses=(HostAddress("eth1", "10.255.1.7"),), routes=(HostRoute("10.255.1.0/24"),))
    command = InitCluster(
        cluster=replace(make_cluster(), **settings), node_id="m1", address=advertised, certificate="",
        manager_address="10.0.101.7:2377", description=NodeDescription(host=host),
    )  # fmt: skip
    changes, _ = admit(START, ClusterState(), command, {})
    [ingress] = ClusterState().with_changes(changes, 1, START).networks
    assert ingress.subnets[0].subnet == subnet


def test_node_that_joins_steers_only_new_networks() -> None:
    harness = cluster()
    before = harness.state.ingress_network().subnets[0].subnet
    host = HostUsage(addresses=(HostAddress("eth0", "10.0.101.7"),))
    submit(
        harness, ObserveNode(node="node-w1", state=NodeState.READY, description=NodeDescription(host=host))
    )
    assert create_network(harness) == ("10.1.0.0/24", "")
    assert harness.state.ingress_network().subnets[0].subnet == before


def stored(claimed: HostUsage) -> HostUsage:
    harness = cluster()
    command = ObserveNode(node="node-w1", state=NodeState.READY, description=NodeDescription(host=claimed))
    submit(harness, command)
    assert admit(harness.now, harness.state, command, {})[0] == [], "a repeated report writes nothing"
    return harness.state.nodes["node-w1"].host_usage


def test_leader_drops_invalid_entries() -> None:
    claimed = HostUsage(
        ports=(HostPort(0, 5, "tcp"), HostPort(9, 70000, "tcp"), HostPort(1, 1, "ip"), HostPort(1, 1, "tcp", "x"),
               HostPort(22, 22, "tcp", "::", "\x1b" + "a" * 999)),
        addresses=(HostAddress("eth0", "x"), HostAddress("veth1", "fe80::1"), HostAddress("e\n", "FD00::1")),
        routes=tuple(map(HostRoute, ("x", "0.0.0.0/0", "128.0.0.0/1", "fe80::/64", "10.0.0.1/8", "10.1.0.0/16"))),
    )  # fmt: skip
    assert stored(claimed) == HostUsage(
        ports=(HostPort(22, 22, "tcp", "", "?" + "a" * 79),),
        addresses=(HostAddress("e?", "fd00::1"),),
        routes=(HostRoute("10.1.0.0/16"),),
    )


def test_leader_bounds_reports() -> None:
    numbers = range(1, 1000)
    usage = stored(
        HostUsage(
            ports=tuple(HostPort(2 * n, 2 * n, "tcp") for n in numbers),
            addresses=tuple(HostAddress("eth0", f"fd00::{n}") for n in numbers),
            routes=tuple(HostRoute(f"fd00:{n}::/64") for n in numbers),
        )
    )
    assert (len(usage.ports), usage.addresses, len(usage.routes)) == (MAX_PORTS, (), MAX_ROUTES)
