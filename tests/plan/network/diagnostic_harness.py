"""Three healthy nodes with a service on a network, and their diagnostic reports."""

from msgspec.structs import replace

from swarmpy.model.network.diagnostics import Finding, NodeReport
from swarmpy.model.network.tables import digest
from swarmpy.plan.network import diagnostics, tables
from swarmpy.plan.network.diagnostics import DiagnosticInput
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import PlanHarness, make_node, spec

NETWORK = "network-front"
ALL = ("node-a", "node-b", "node-c")


class DiagnosticCluster:
    """Three healthy nodes with a service on a network. Tests override individual reports."""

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
