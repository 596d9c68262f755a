"""Network diagnostics: each problem yields a finding for the right node, and a healthy cluster yields
none.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network.diagnostics import (
    Finding,
    NetworkProblem,
    NodeReport,
    OverlayPath,
    RepairRecord,
    UnderlayPath,
)
from swarmpy.model.network.host_usage import HostAddress, HostUsage
from swarmpy.model.network.tables import digest
from swarmpy.model.network.tunnels import Tunnel
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.network import diagnostics, tables
from swarmpy.plan.network.diagnostics import DiagnosticInput
from swarmpy.state.changes import Delete, Put
from tests.plan.agent.network_harness import ME, OTHER, endpoint, mesh, table
from tests.plan.harness import spec
from tests.plan.network.diagnostic_harness import ALL, NETWORK, DiagnosticCluster


def test_shadowed_port_is_reported() -> None:
    ward = DiagnosticCluster()
    stage = ward.stage
    stage.create_ingress()
    stage.create(spec("api", EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 2400}]}))
    ingress = ward.state.ingress_network()
    assert ingress is not None
    asked = (ingress.id,)

    def told() -> list[Finding]:
        reports = [ward.report(item, digests={ingress.id: digest(tables.build_table(ward.state, ingress))})
                   for item in ALL]  # fmt: skip
        return [finding for finding in ward.findings(*reports, asked=asked) if "port 2400" in finding.what]

    assert told() == []
    stage.put(Put(replace(ward.state.nodes["node-a"], manager_address="192.0.2.1:2400")))
    what = "port 2400/tcp of service api is not published on nodes that use it for managers"
    assert only(tuple(told())) == Finding(
        diagnostics.PROBLEM, "all nodes", "ingress", what, "publish the service on another port"
    )
    assert explain(ward.state, "api").notes == (
        "port 2400/tcp is not published on nodes that use it for managers: publish a different port",
    )


def test_node_behind_nat_is_named_first_with_the_remedy() -> None:
    ward = DiagnosticCluster()
    failed = (OverlayPath(NETWORK, "node-c", "10.0.0.9", small=False, full=False),)

    def host(address: str) -> HostUsage:
        return HostUsage(addresses=(HostAddress("lo", "127.0.0.1"), HostAddress("eth0", address)))

    reports = [
        ward.report("node-a", host=host("192.0.2.1"), overlay_paths=failed),
        ward.report("node-c", host=host("192.168.1.2")),
    ]
    cause, symptom = ward.findings(*reports)
    assert (cause.kind, cause.node) == (diagnostics.PROBLEM, "c")
    assert "behind NAT: its address 192.0.2.3" in cause.what
    assert "--underlay wireguard" in cause.help
    assert (symptom.node, symptom.help) == ("a", diagnostics.NAT_HINT)

    for number, node in enumerate(ward.state.nodes, 1):
        ward.stage.put(Put(replace(node, tunnel=Tunnel(address=f"198.19.0.{number}", active=True))))
    reports = [replace(one, digests=ward.report(one.node_id).digests) for one in reports]
    assert only(ward.findings(*reports)).help == diagnostics.TUNNEL_HINT


def only(found: tuple[Finding, ...]) -> Finding:
    assert len(found) == 1, found
    return found[0]


def failed_path_reports(*pairs: tuple[str, str], small: bool = False) -> list[NodeReport]:
    ward = DiagnosticCluster()
    by_node: dict[str, list[OverlayPath]] = {}
    for one, other in pairs:
        by_node.setdefault(f"node-{one}", []).append(
            OverlayPath(NETWORK, f"node-{other}", "10.0.1.9", small, False)
        )
    return [ward.report(key, overlay_paths=tuple(ways)) for key, ways in by_node.items()]


def test_healthy_cluster_has_no_findings() -> None:
    assert DiagnosticCluster().findings() == ()


def test_node_without_serving_task_is_reported_as_unprobed() -> None:
    """Its only task is waiting for a restart, so a blocked port on that node would go unnoticed."""
    ward = DiagnosticCluster()
    ward.stage.report(next(iter(ward.state.tasks_on("node-c"))), TaskState.FAILED)
    assert diagnostics.nodes_to_query(ward.state, [NETWORK], all_nodes=False) == ALL
    found = only(ward.findings())
    assert (found.kind, found.node, found.network) == ("note", "c", "front")
    assert "were not probed" in found.what
    assert "did not respond" in only(ward.findings(silent=("node-c",))).what


def test_only_node_on_a_network_needs_no_probe() -> None:
    ward = DiagnosticCluster()
    lone = ward.stage.create_network("lone")
    ward.stage.create(spec("hermit", 1, template={"Networks": [{"Target": lone}]}))
    [carrier] = diagnostics.nodes_to_query(ward.state, [lone], all_nodes=False)
    held = {lone: digest(tables.build_table(ward.state, ward.state.networks[lone]))}
    assert ward.findings(ward.report(carrier, digests=held), asked=(lone,)) == ()


def test_all_nodes_on_a_network_are_queried() -> None:
    ward = DiagnosticCluster()
    assert diagnostics.nodes_to_query(ward.state, [NETWORK], all_nodes=False) == ALL
    ward.stage.create_network("empty")
    assert diagnostics.nodes_to_query(ward.state, ["network-empty"], all_nodes=False) == ()
    assert diagnostics.nodes_to_query(ward.state, [], all_nodes=True) == ALL


def test_unresponsive_node_is_reported_with_peers_that_lost_it() -> None:
    ward = DiagnosticCluster()
    found = only(ward.findings(silent=("node-c",)))
    assert (found.kind, found.node) == ("problem", "c")
    assert "the node did not respond (its state on the leader is ready)" in found.what
    found = ward.findings(ward.report("node-a", unreachable=("192.0.2.3",)), silent=("node-c",))[0]
    assert "c is unreachable" in found.what
    found = ward.findings(ward.report("node-a", unreachable=("192.0.2.3",)), silent=("node-c",))[1]
    assert found.what.endswith("also unreachable from a")
    ward.stage.set_node("c", state=NodeState.DOWN)
    assert only(ward.findings(silent=("node-c",))).kind == "note"


def test_stale_table_is_a_problem_unless_changing() -> None:
    ward = DiagnosticCluster()
    old = ward.report("node-b")
    before = ward.state
    stale = ward.report("node-b", digests={NETWORK: "0123456789abcdef"})
    found = only(ward.findings(stale))
    assert (found.kind, found.node, found.network) == ("problem", "b", "front")
    assert "its network table is 0123456789abcdef" in found.what
    missing = only(ward.findings(ward.report("node-b", digests={})))
    assert (missing.kind, missing.what) == ("problem", "the network table is missing")
    # During a change the previous table is accepted, and any other is only a note.
    ward.stage.create(spec("more", 1, template={"Networks": [{"Target": NETWORK}]}))
    ward.stage.run_agents()
    known = {item: ward.report(item) for item in ALL} | {"node-b": old}
    assert diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ())) == ()
    known["node-b"] = stale
    assert (
        only(diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ()))).kind == "note"
    )


def test_network_removed_during_check_is_not_a_problem() -> None:
    ward = DiagnosticCluster()
    before, known = ward.state, {item: ward.report(item) for item in ALL}
    ward.stage.put(Delete("network", NETWORK))
    assert diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ())) == ()


def test_node_reports_are_included_for_requested_networks() -> None:
    ward = DiagnosticCluster()
    report = ward.report(
        "node-a",
        problems=(
            NetworkProblem(NETWORK, "the DNS server does not respond"),
            NetworkProblem("", "no port"),
            NetworkProblem("other", "x"),
        ),
        repairs=(
            RepairRecord(NETWORK, "links were damaged", 1.4),
            RepairRecord(NETWORK, "links were damaged", 90.0),
        ),
    )
    found = ward.findings(report)
    assert [(item.kind, item.node, item.network, item.what) for item in found] == [
        ("problem", "a", "", "no port"),
        ("problem", "a", "front", "the DNS server does not respond"),
        ("mended", "a", "front", "links were damaged; repaired 1 s ago"),
    ]


def test_underlay_findings_name_the_port_or_packet_size() -> None:
    ward = DiagnosticCluster()
    narrow = only(ward.findings(ward.report("node-a", paths=(UnderlayPath("192.0.2.2", 1472, True, False),))))
    assert "to b: the path to 192.0.2.2 passes small packets but drops packets of 1500 bytes" in narrow.what
    blocked = only(
        ward.findings(ward.report("node-a", paths=(UnderlayPath("192.0.2.2", 1472, False, False),)))
    )
    assert "b (192.0.2.2) does not answer probes" in blocked.what
    assert "UDP port 7946" in blocked.help
    # A node that is unresponsive or known to be unreachable is not reported twice.
    silent = ward.findings(
        ward.report("node-a", paths=(UnderlayPath("192.0.2.3", 1472, False, False),)), silent=("node-c",)
    )
    assert [item.node for item in silent] == ["c"]


def test_implausibly_small_link_mtu_is_reported() -> None:
    ward = DiagnosticCluster()
    ward.stage.set_node("b", about={"mtu": 1279})
    found = only(ward.findings())
    assert (found.kind, found.node) == ("problem", "b")
    assert (
        found.what
        == "the node reports a link MTU of 1279 bytes, which is too small and is ignored for overlay networks"
    )
    assert "driver.mtu" in found.help


def test_isolated_node_gets_a_single_finding() -> None:
    ward = DiagnosticCluster()
    found = only(ward.findings(*failed_path_reports(("a", "c"), ("b", "c"), ("c", "a"), ("c", "b"))))
    assert (found.kind, found.node, found.network) == ("problem", "c", "front")
    assert "no traffic passes between this node and any other node" in found.what
    assert "UDP port 4789" in found.help


def test_single_blocked_path_is_reported() -> None:
    found = only(DiagnosticCluster().findings(*failed_path_reports(("a", "c"))))
    assert (found.node, found.what) == ("a", "cannot reach c over the network")


def test_total_outage_is_reported_once() -> None:
    every = [(item, other) for item in "abc" for other in "abc" if item != other]
    found = only(DiagnosticCluster().findings(*failed_path_reports(*every)))
    assert (found.node, found.what) == ("all nodes", "no node can reach any other node over the network")


def test_mtu_problems_are_distinguished_from_blocked_paths() -> None:
    found = only(DiagnosticCluster().findings(*failed_path_reports(("a", "b"), small=True)))
    assert found.what == "large packets do not reach b, but small ones do"
    assert "driver.mtu" in found.help


def test_paths_to_unresponsive_nodes_are_not_reported() -> None:
    found = DiagnosticCluster().findings(*failed_path_reports(("a", "c")), silent=("node-c",))
    assert [item.node for item in found] == ["c"]


def test_probe_targets_are_endpoints_that_can_answer() -> None:
    here, there = endpoint(1), endpoint(2, OTHER)
    mine, others = diagnostics.probe_targets(table(here, there, endpoint(3, OTHER)), ME)
    assert mine is not None
    assert mine.address == "10.0.1.1"
    assert {key: one.address for key, one in others.items()} == {OTHER: "10.0.1.2"}
    assert diagnostics.probe_targets(table(there), ME)[0] is None
    assert diagnostics.probe_targets(table(here, endpoint(2, OTHER, serving=False)), ME)[1] == {}
    mine, others = diagnostics.probe_targets(mesh(), ME)
    assert (mine and mine.address, list(others)) == ("10.0.0.2", [OTHER])
