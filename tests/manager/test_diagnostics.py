"""Network diagnostics across nodes in virtual time: reports, missing nodes and timeouts."""

import asyncio
from collections.abc import Callable, Mapping

import pytest

from swarmpy.manager.diagnostics import FORWARD_TIMEOUT, REPORT_TIMEOUT, NetworkDiagnostics
from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.errors import NotFound, Unavailable
from swarmpy.model.network.diagnostics import NetworkSyncStatus, NodeReport
from swarmpy.model.network.tables import digest
from swarmpy.plan.network import tables
from swarmpy.ports import Body, Diagnosis, Peer, RemoteError, TransportError
from tests.manager.fakes import CountingEntropy, pipe
from tests.manager.unresponsive_nodes import READER, in_virtual_time
from tests.plan.network.diagnostic_harness import ALL, NETWORK, DiagnosticCluster


class DiagnosticsHarness:
    """Diagnostics on the leader, with nodes whose responses the test controls."""

    def __init__(self) -> None:
        self.ward = DiagnosticCluster()
        self.doctor = NetworkDiagnostics(CountingEntropy(), lambda: "m1:2377", self.call, self)  # type: ignore[arg-type]  # acts as its own notifier
        self.sessions: Callable[[], dict[str, Session]] = dict
        self.missing: list[str] = []
        self.mute: set[str] = set()
        self.leaderless = 0
        self.told: list[m.DiagnoseRequest] = []
        self.jobs: list[asyncio.Future[None]] = []

    async def call(self, method: str, body: Body) -> Body:
        if self.leaderless:
            self.leaderless -= 1
            raise TransportError("no leader")
        serve = {"net.examine": self.doctor.serve_diagnose, "net.told": self.doctor.serve_sync_status}[method]
        return await serve(READER, body)

    async def notify(self, messages: Mapping[str, m.LeaderMessage]) -> list[str]:
        for node, message in messages.items():
            assert isinstance(message, m.DiagnoseRequest)
            self.told.append(message)
            if node not in self.mute and node not in self.missing:
                self.jobs.append(asyncio.ensure_future(self.answer(node, message.request_id)))
        return self.missing

    async def answer(self, node: str, key: str) -> None:
        await asyncio.sleep(1)
        await self.report(node, key, self.ward.report(node))

    async def report(self, node: str, key: str, report: NodeReport) -> Body:
        body = {"node_id": node, "examination": key, "report": codec.encode(report)}
        return await self.doctor.serve_report(Peer(node, "worker", "c", "1"), body)

    async def examine(self, *networks: str) -> Diagnosis:
        async def read():  # type: ignore[no-untyped-def]
            return self.ward.state

        return await self.doctor.diagnose(read, networks)


def test_healthy_when_all_nodes_report() -> None:
    async def work() -> None:
        clinic = DiagnosticsHarness()
        found = await clinic.examine(NETWORK)
        assert found == Diagnosis((NETWORK,), ALL, (), 0, ())
        assert found.healthy
        assert {item.networks for item in clinic.told} == {(NETWORK,)}
        everything = await clinic.examine()
        assert everything.networks == (NETWORK,)

    assert in_virtual_time(work) < 3


def test_missing_nodes_are_listed_at_once_and_unresponsive_after_timeout() -> None:
    async def missing() -> None:
        clinic = DiagnosticsHarness()
        clinic.missing = ["node-b"]
        found = await clinic.examine(NETWORK)
        assert found.unresponsive == ("node-b",)
        assert [finding.node for finding in found.findings] == ["b"]
        assert not found.healthy

    assert in_virtual_time(missing) < 2

    async def mute() -> None:
        clinic = DiagnosticsHarness()
        clinic.mute = {"node-c"}
        found = await clinic.examine(NETWORK)
        assert (found.reported, found.unresponsive) == (("node-a", "node-b"), ("node-c",))

    assert REPORT_TIMEOUT <= in_virtual_time(mute) < REPORT_TIMEOUT + 1


def test_does_not_wait_for_node_unreachable_by_peers() -> None:
    async def work() -> None:
        clinic = DiagnosticsHarness()
        clinic.mute = {"node-c"}
        whole = clinic.ward.report

        def report(node_id: str, **fields: object) -> NodeReport:
            return whole(node_id, unreachable=("192.0.2.3",), **fields)

        clinic.ward.report = report  # type: ignore[method-assign]
        found = await clinic.examine(NETWORK)
        assert (found.reported, found.unresponsive) == (("node-a", "node-b"), ("node-c",))

    assert in_virtual_time(work) < 3


def test_waits_for_leader_then_fails() -> None:
    async def soon() -> None:
        clinic = DiagnosticsHarness()
        clinic.leaderless = 5
        assert (await clinic.examine(NETWORK)).healthy

    in_virtual_time(soon)

    async def never() -> None:
        clinic = DiagnosticsHarness()
        clinic.leaderless = 10**9
        with pytest.raises(Unavailable, match="no leader is available"):
            await clinic.examine(NETWORK)
        with pytest.raises(Unavailable, match="cannot get the network sync status"):
            await clinic.doctor.sync_status(NETWORK)

    assert in_virtual_time(never) <= FORWARD_TIMEOUT + 1


def test_unknown_network_is_rejected() -> None:
    async def work() -> None:
        with pytest.raises(NotFound, match="network nope not found"):
            await DiagnosticsHarness().examine("nope")

    in_virtual_time(work)


def test_unexpected_mismatched_or_malformed_reports_are_rejected() -> None:
    async def work() -> None:
        clinic = DiagnosticsHarness()
        clinic.mute = {"node-b", "node-c"}
        examining = asyncio.ensure_future(clinic.examine(NETWORK))
        await asyncio.sleep(2)
        key = clinic.told[0].request_id
        report = clinic.ward.report("node-b")
        for node, case, text, reason in (
            ("node-b", "other", codec.encode(report), "no diagnostics run"),
            ("node-a", key, codec.encode(clinic.ward.report("node-a")), "no diagnostics run"),
            ("node-z", key, codec.encode(report), "no diagnostics run"),
            ("node-c", key, codec.encode(report), "only submit its own report"),
            ("node-b", key, b"\xc1garbage", "malformed"),
        ):
            body = {"node_id": node, "examination": case, "report": text}
            with pytest.raises(RemoteError, match=reason):
                await clinic.doctor.serve_report(Peer(node, "worker", "c", "1"), body)
        await clinic.report("node-b", key, report)
        found = await examining
        assert found.unresponsive == ("node-c",)

    in_virtual_time(work)


def test_sync_status_comes_from_sessions() -> None:
    async def work() -> None:
        clinic = DiagnosticsHarness()
        state = clinic.ward.state
        held = tables.build_table(state, state.networks[NETWORK])
        _, end = pipe(READER, Peer("node-a", "worker", "c", "1"))
        here, gone = Session("node-a", end, 0.0), Session("node-b", end, 0.0)
        here.networks.tables, here.networks.applied_version = {NETWORK: held}, 41
        clinic.sessions = lambda: {"node-a": here, "node-b": gone}
        assert await clinic.doctor.sync_status(NETWORK) == {
            "node-a": NetworkSyncStatus(digest=digest(held), version=41)
        }

    in_virtual_time(work)
