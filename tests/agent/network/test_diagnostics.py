"""Node diagnostics on a simulated kernel: repairs, probes and the resulting report."""

import asyncio
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from swarmpy.agent.network.diagnostics import SMALL_PACKET_BYTES, NodeDiagnostics
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.model import codec
from swarmpy.model.messages import DiagnoseRequest, NetworkUpdates
from swarmpy.model.network.diagnostics import NodeReport
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.tables import compute_delta, digest
from swarmpy.ports import TransportError
from swarmpy.sim.fakes.prober import SimProber, Underlay
from swarmpy.sim.runtime.clock import SimEntropy
from tests.agent.network.reconciler_rig import ReconcilerRig, run_scenario, table
from tests.agent.stubs import FakeEngine, FakePathProber

KEY = b"k" * 32
LOCAL, REMOTE = "192.0.2.1", "192.0.2.2"


class FakeTransport:
    """A fake transport to the requesting manager."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, str, Mapping[str, Any]]] = []
        self.gone = False

    async def call(self, address: str, method: str, body: Mapping[str, Any], *, timeout: float = 5) -> Any:
        self.calls.append((address, method, body))
        if self.gone:
            raise TransportError("gone")
        return {}


async def no_host_usage() -> HostUsage:
    return HostUsage()


class DiagnosedNode:
    """A node with one task on a network that has another task on a second node."""

    def __init__(self, scene: ReconcilerRig) -> None:
        whole = table("t1", "t2")
        away = replace(whole.endpoints[1], node_id="n2", vtep=REMOTE)
        self.table = replace(whole, endpoints=(whole.endpoints[0], away), peers=(LOCAL, REMOTE))
        scene.worker.update_tables(
            NetworkUpdates(seq=1, full=True, deltas=(compute_delta(None, self.table),))
        )
        self.scene, self.ways, self.engine, self.transport = (
            scene,
            FakePathProber(),
            FakeEngine(),
            FakeTransport(),
        )
        self.underlay = Underlay()
        self.other = SimProber(self.underlay)
        scene.ports = scene.worker.ports = type(scene.ports)(
            **{name: getattr(scene.ports, name) for name in scene.ports.__slots__}
            | {"path_prober": self.ways, "prober": SimProber(self.underlay)}
        )
        self.probing = PeerMonitor(
            scene.ports.prober,
            SimEntropy(1),
            lambda: LOCAL,
            lambda: scene.worker.tables,
            scene.worker.set_lost_peers,
        )
        self.probing.set_key(KEY)
        self.standalones: list[str] = []
        self.doctor = NodeDiagnostics(
            "n1",
            self.transport,
            self.engine,
            scene.worker,
            self.probing,
            lambda: self.standalones,
            no_host_usage,
        )  # type: ignore[arg-type]  # partial fakes

    async def __aenter__(self) -> DiagnosedNode:
        await self.other.serve(REMOTE, 7946, KEY)
        self.task = asyncio.ensure_future(self.probing.run())
        await asyncio.sleep(4)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.doctor.stop()
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    def wrong(self, report: NodeReport) -> list[str]:
        return [problem.what for problem in report.problems]


def test_healthy_report_is_sent_to_requester():
    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            patient.doctor.start(DiagnoseRequest(request_id="e1", address="m1:2377"))
            await asyncio.sleep(4)
            [(address, method, body)] = patient.transport.calls
            assert (address, method, body["node_id"], body["examination"]) == (
                "m1:2377",
                "net.report",
                "n1",
                "e1",
            )
            report = codec.decode(NodeReport, body["report"])
            assert report == NodeReport(
                node_id="n1", digests={"n" * 25: digest(patient.table)}, tried=2, host=HostUsage()
            )
            assert sorted(patient.ways.asked) == [
                ("10.0.1.1", ("10.0.1.2",), SMALL_PACKET_BYTES),
                ("10.0.1.1", ("10.0.1.2",), 1450),
            ]

    run_scenario(scenario)


def test_report_lists_problems():
    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            scene.balancer.refused = "/ns/t1"
            scene.kernel.flush("/ns/t1")
            patient.ways.widest = 1000
            patient.ways.servers = frozenset()
            patient.engine.known = {}
            patient.ways.lacks_rules = True
            patient.ways.blockers = ("inet admin forward",)
            patient.underlay.mtu = 1400
            report = await patient.doctor.diagnose(())
            assert patient.wrong(report) == [
                "no link has the ingress address (yet)",
                "the DNS server at 10.0.1.100 does not respond",
                "network front is missing from the Engine, although tasks are running on it",
                "the Engine's firewall rules are missing (nft flush ruleset, or iptables-restore?): containers "
                "lose their outbound connectivity or their isolation, and ports with mode=host cannot be published",
                "the firewall chain `inet admin forward` drops forwarded packets, so published ports are "
                "unreachable on this node",
            ]
            [path] = report.paths
            assert (path.peer, path.small, path.full) == (REMOTE, True, False)
            [way] = report.overlay_paths
            assert (way.node_id, way.address, way.small, way.full) == ("n2", "10.0.1.2", True, False)
            assert report.repairs == ()  # not repaired yet, so it is listed as a problem
            patient.ways.refused = True
            again = await patient.doctor.diagnose(())
            assert [(path.small, path.full) for path in again.overlay_paths] == [(False, False)]

    run_scenario(scenario)


def test_missing_standalone_link_is_reported_only_while_running():
    """Stopped containers have no link and must not be reported."""

    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            standalone = replace(
                patient.table.endpoints[0], id="g1", name="debug", service_id="", mac="02:42:0a:00:01:09"
            )
            more = replace(patient.table, endpoints=(*patient.table.endpoints, standalone))
            scene.worker.update_tables(NetworkUpdates(seq=2, full=True, deltas=(compute_delta(None, more),)))
            assert patient.wrong(await patient.doctor.diagnose(())) == []
            patient.standalones.append("g1")
            assert patient.wrong(await patient.doctor.diagnose(())) == [
                "container debug has lost its link to the network"
            ]

    run_scenario(scenario)


def test_only_requested_networks_are_diagnosed():
    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            report = await patient.doctor.diagnose(("other",))
            assert (report.digests, report.tried) == ({}, 0)
            assert patient.ways.asked == []

    run_scenario(scenario)


def test_stuck_reconciliation_times_out():
    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            scene.kernel.hang()
            started = asyncio.get_running_loop().time()
            report = await patient.doctor.diagnose(())
            assert asyncio.get_running_loop().time() - started < 9
            assert "network reconciliation did not finish within 5 s" in patient.wrong(report)
            scene.kernel.unhang()

    run_scenario(scenario)


def test_unreachable_manager_and_excess_requests_are_harmless():
    async def scenario(scene: ReconcilerRig) -> None:
        async with DiagnosedNode(scene) as patient:
            patient.transport.gone = True
            for number in range(20):
                patient.doctor.start(DiagnoseRequest(request_id=str(number), address="m1:2377"))
            await asyncio.sleep(10)
            assert len(patient.transport.calls) == 4
            patient.doctor.start(DiagnoseRequest(request_id="last", address="m1:2377"))
            await asyncio.sleep(10)
            assert len(patient.transport.calls) == 5

    run_scenario(scenario)
