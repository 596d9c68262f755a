"""The doctor's judgement: every kind of trouble is a sentence about the right node, and health is silent."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.diagnostics import (
    Finding,
    NetworkProblem,
    NodeReport,
    OverlayPath,
    RepairRecord,
    UnderlayPath,
)
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network_tables import digest
from swarmpy.plan.explain import explain
from swarmpy.plan.network import diagnostics, tables
from swarmpy.plan.network.diagnostics import DiagnosticInput
from swarmpy.state.changes import Delete, Put
from swarmpy.state.snapshot import ClusterState
from tests.plan.agent.test_network import ME, OTHER, endpoint, mesh, table
from tests.plan.harness import PlanHarness, make_node, spec

NETWORK = "network-front"
ALL = ("node-a", "node-b", "node-c")


class Ward:
    """Three nodes with a service on a network; `case` is the healthy one but for what a test changes."""

    def __init__(self) -> None:
        self.stage = PlanHarness(*(make_node(item) for item in "abc"))
        self.stage.create_network("front")
        self.stage.create(spec("web", 3, template={"Networks": [{"Target": NETWORK}]}))
        self.stage.run_agents()
        for number, name in enumerate("abc", 1):
            old = self.state.nodes[f"node-{name}"]
            status = replace(old.status, address=f"192.0.2.{number}")
            self.stage.put(Put(replace(old, status=status)))

    @property
    def state(self) -> ClusterState:
        return self.stage.state

    def report(self, node_id: str, **fields: object) -> NodeReport:
        digests = {NETWORK: digest(tables.build_table(self.state, self.state.networks[NETWORK]))}
        return NodeReport(node_id=node_id, **{"digests": digests, **fields})  # type: ignore[arg-type]

    def findings(self, *reports: NodeReport, silent: tuple[str, ...] = (), after: ClusterState | None = None,
                 asked: tuple[str, ...] = (NETWORK,)) -> tuple[Finding, ...]:  # fmt: skip
        known = {item: self.report(item) for item in ALL if item not in silent}
        known |= {report.node_id: report for report in reports}
        return diagnostics.diagnose(DiagnosticInput(self.state, after or self.state, asked, known, silent))


def test_a_published_port_that_the_nodes_need_is_told() -> None:
    ward = Ward()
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
    what = "port 2400/tcp of service api is published on no node where the managers of this cluster use it"
    assert only(tuple(told())) == Finding(
        diagnostics.PROBLEM, "all nodes", "ingress", what, "publish the service at another port"
    )
    assert explain(ward.state, "api").notes == (
        "port 2400/tcp is published on no node where the managers of this cluster use it: publish another one",
    )


def only(found: tuple[Finding, ...]) -> Finding:
    assert len(found) == 1, found
    return found[0]


def crossings(*pairs: tuple[str, str], small: bool = False) -> list[NodeReport]:
    ward = Ward()
    by_node: dict[str, list[OverlayPath]] = {}
    for one, other in pairs:
        by_node.setdefault(f"node-{one}", []).append(
            OverlayPath(NETWORK, f"node-{other}", "10.0.1.9", small, False)
        )
    return [ward.report(key, overlay_paths=tuple(ways)) for key, ways in by_node.items()]


def test_health_is_silent() -> None:
    assert Ward().findings() == ()


def test_a_node_without_a_task_in_traffic_is_said_to_be_untried() -> None:
    """It carries the network for a task that waits to be restarted: a blocked port there would go unnoticed."""
    ward = Ward()
    ward.stage.report(next(iter(ward.state.tasks_on("node-c"))), TaskState.FAILED)
    assert diagnostics.nodes_to_query(ward.state, [NETWORK], all_nodes=False) == ALL
    found = only(ward.findings())
    assert (found.kind, found.node, found.network) == ("note", "c", "front")
    assert "were not tried" in found.what
    assert "did not answer" in only(ward.findings(silent=("node-c",))).what


def test_a_node_that_is_alone_on_a_network_has_no_way_to_be_tried() -> None:
    ward = Ward()
    lone = ward.stage.create_network("lone")
    ward.stage.create(spec("hermit", 1, template={"Networks": [{"Target": lone}]}))
    [carrier] = diagnostics.nodes_to_query(ward.state, [lone], all_nodes=False)
    held = {lone: digest(tables.build_table(ward.state, ward.state.networks[lone]))}
    assert ward.findings(ward.report(carrier, digests=held), asked=(lone,)) == ()


def test_everybody_who_carries_a_network_is_a_patient() -> None:
    ward = Ward()
    assert diagnostics.nodes_to_query(ward.state, [NETWORK], all_nodes=False) == ALL
    ward.stage.create_network("empty")
    assert diagnostics.nodes_to_query(ward.state, ["network-empty"], all_nodes=False) == ()
    assert diagnostics.nodes_to_query(ward.state, [], all_nodes=True) == ALL


def test_a_node_that_does_not_answer_is_named_and_so_is_who_does_not_hear_it_either() -> None:
    ward = Ward()
    found = only(ward.findings(silent=("node-c",)))
    assert (found.kind, found.node) == ("problem", "c")
    assert "it did not answer (the leader knows it as ready)" in found.what
    found = ward.findings(ward.report("node-a", unreachable=("192.0.2.3",)), silent=("node-c",))[0]
    assert "does not hear c" in found.what
    found = ward.findings(ward.report("node-a", unreachable=("192.0.2.3",)), silent=("node-c",))[1]
    assert found.what.endswith("nor do a hear it")
    ward.stage.set_node("c", state=NodeState.DOWN)
    assert only(ward.findings(silent=("node-c",))).kind == "note"


def test_a_table_that_is_not_the_leaders_is_a_problem_unless_it_is_changing() -> None:
    ward = Ward()
    old = ward.report("node-b")
    before = ward.state
    stale = ward.report("node-b", digests={NETWORK: "0123456789abcdef"})
    found = only(ward.findings(stale))
    assert (found.kind, found.node, found.network) == ("problem", "b", "front")
    assert "its table is 0123456789abcdef" in found.what
    missing = only(ward.findings(ward.report("node-b", digests={})))
    assert (missing.kind, missing.what) == ("problem", "it has no table of it")
    # While it changes, the table of before counts, and any other one is only a note.
    ward.stage.create(spec("more", 1, template={"Networks": [{"Target": NETWORK}]}))
    ward.stage.run_agents()
    known = {item: ward.report(item) for item in ALL} | {"node-b": old}
    assert diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ())) == ()
    known["node-b"] = stale
    assert (
        only(diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ()))).kind == "note"
    )


def test_a_network_that_goes_meanwhile_is_no_problem() -> None:
    ward = Ward()
    before, known = ward.state, {item: ward.report(item) for item in ALL}
    ward.stage.put(Delete("network", NETWORK))
    assert diagnostics.diagnose(DiagnosticInput(before, ward.state, (NETWORK,), known, ())) == ()


def test_what_a_node_says_itself_is_passed_on_for_the_networks_that_were_asked_for() -> None:
    ward = Ward()
    report = ward.report(
        "node-a",
        problems=(
            NetworkProblem(NETWORK, "its name server is silent"),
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
        ("problem", "a", "front", "its name server is silent"),
        ("mended", "a", "front", "links were damaged; mended 1 s ago"),
    ]


def test_paths_that_are_narrow_or_blocked_say_which_port_or_size() -> None:
    ward = Ward()
    narrow = only(ward.findings(ward.report("node-a", paths=(UnderlayPath("192.0.2.2", 1472, True, False),))))
    assert "to b: the path to 192.0.2.2 does not pass packets of 1500 bytes" in narrow.what
    blocked = only(
        ward.findings(ward.report("node-a", paths=(UnderlayPath("192.0.2.2", 1472, False, False),)))
    )
    assert "b (192.0.2.2) does not answer its probes" in blocked.what
    assert "UDP port 7946" in blocked.help
    # Who did not answer at all, or is known as lost, is not told of twice.
    silent = ward.findings(
        ward.report("node-a", paths=(UnderlayPath("192.0.2.3", 1472, False, False),)), silent=("node-c",)
    )
    assert [item.node for item in silent] == ["c"]


def test_a_link_that_is_too_narrow_to_be_believed_is_told() -> None:
    ward = Ward()
    ward.stage.set_node("b", about={"mtu": 1279})
    found = only(ward.findings())
    assert (found.kind, found.node) == ("problem", "b")
    assert found.what == "it says that its link takes packets of 1279 bytes at most: no network goes by that"
    assert "driver.mtu" in found.help


def test_a_node_in_the_middle_of_all_blocked_ways_is_named_alone() -> None:
    ward = Ward()
    found = only(ward.findings(*crossings(("a", "c"), ("b", "c"), ("c", "a"), ("c", "b"))))
    assert (found.kind, found.node, found.network) == ("problem", "c", "front")
    assert "nothing passes between it and any other node" in found.what
    assert "UDP port 4789" in found.help


def test_a_single_blocked_way_is_told_as_it_is() -> None:
    found = only(Ward().findings(*crossings(("a", "c"))))
    assert (found.node, found.what) == ("a", "it does not reach c through the network")


def test_where_nobody_reaches_anybody_it_is_said_once() -> None:
    every = [(item, other) for item in "abc" for other in "abc" if item != other]
    found = only(Ward().findings(*crossings(*every)))
    assert (found.node, found.what) == ("all nodes", "no node reaches another one through the network")


def test_ways_that_pass_small_packets_only_are_told_apart() -> None:
    found = only(Ward().findings(*crossings(("a", "b"), small=True)))
    assert found.what == "its large packets do not reach b, small ones do"
    assert "driver.mtu" in found.help


def test_ways_to_nodes_that_did_not_answer_are_not_told_again() -> None:
    found = Ward().findings(*crossings(("a", "c")), silent=("node-c",))
    assert [item.node for item in found] == ["c"]


def test_stations_are_those_that_can_answer() -> None:
    here, there = endpoint(1), endpoint(2, OTHER)
    mine, others = diagnostics.probe_targets(table(here, there, endpoint(3, OTHER)), ME)
    assert mine is not None
    assert mine.address == "10.0.1.1"
    assert {key: one.address for key, one in others.items()} == {OTHER: "10.0.1.2"}
    assert diagnostics.probe_targets(table(there), ME)[0] is None
    assert diagnostics.probe_targets(table(here, endpoint(2, OTHER, serving=False)), ME)[1] == {}
    mine, others = diagnostics.probe_targets(mesh(), ME)
    assert (mine and mine.address, list(others)) == ("10.0.0.2", [OTHER])
