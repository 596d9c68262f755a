"""Cluster-wide network diagnostics (`net doctor`).

The requesting manager starts a run, which the leader forwards to the agents over their sessions. Each agent
inspects and repairs its networks, then sends a report directly to the requesting manager (`net.report`). The
leader also serves each node's sync status for a network (`net.told`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.leader_client import CallLeader
from swarmpy.model import codec, decoding
from swarmpy.model import messages as m
from swarmpy.model.errors import NotFound, Unavailable
from swarmpy.model.ids import random_id
from swarmpy.model.network.diagnostics import Finding, NetworkSyncStatus, NodeReport
from swarmpy.model.network.tables import digest
from swarmpy.plan.network import diagnostics
from swarmpy.ports import Body, Diagnosis, Entropy, Peer, RemoteError, TransportError
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

FORWARD_TIMEOUT = 5.0
"""Seconds within which the leader must forward a diagnostics request."""
RETRY_INTERVAL = 0.2
REPORT_TIMEOUT = 14.0
"""Seconds to wait for reports. An agent takes up to 5 s to inspect, 3 s to probe and 5 s to deliver."""


@dataclass(slots=True)
class _DiagnosticRun:
    """A diagnostics run in progress."""

    pending: set[str]
    reports: dict[str, NodeReport] = field(default_factory=dict)
    report_received: asyncio.Event = field(default_factory=asyncio.Event)


class NetworkDiagnostics:
    """Runs diagnostics on the requesting manager, and forwards requests to agents on the leader."""

    def __init__(
        self, entropy: Entropy, address: Callable[[], str], call_leader: CallLeader, notifier: AgentNotifier
    ) -> None:
        self._entropy = entropy
        self._address = address
        self._call_leader = call_leader
        self._notifier = notifier
        self._runs: dict[str, _DiagnosticRun] = {}
        self.checks: list[Callable[[ClusterState], Awaitable[Sequence[Finding]]]] = []
        """See `ManagerPart.diagnose`."""

    # ------------------------------------------------------------ requesting manager

    async def diagnose(
        self, read_state: Callable[[], Awaitable[ClusterState]], networks: tuple[str, ...]
    ) -> Diagnosis:
        """Diagnose `networks` on the nodes that use them, or all networks on all nodes if it is empty. Raises
        ClusterError.
        """
        before = await read_state()
        unknown = [network for network in networks if network not in before.networks]
        if unknown:
            raise NotFound(f"network {unknown[0]} not found")
        network_ids = networks or tuple(
            network.id for network in before.networks if not network.view.node_local
        )
        nodes = diagnostics.nodes_to_query(before, network_ids, all_nodes=not networks)
        run_id = random_id(self._entropy.token)
        run = self._runs[run_id] = _DiagnosticRun(set(nodes))
        try:
            await self._wait_for_reports(run, before, await self._request_reports(run_id, run, networks))
        finally:
            del self._runs[run_id]
        after = await read_state()
        findings = diagnostics.diagnose(
            diagnostics.DiagnosticInput(before, after, network_ids, run.reports, sorted(run.pending))
        )
        if causes := [finding for check in self.checks for finding in await check(before)]:
            findings = tuple(sorted([*causes, *findings], key=lambda one: diagnostics.KIND_ORDER[one.kind]))
        probe_count = sum(report.tried for report in run.reports.values())
        return Diagnosis(
            network_ids, tuple(sorted(run.reports)), tuple(sorted(run.pending)), probe_count, findings
        )

    async def _request_reports(self, run_id: str, run: _DiagnosticRun, networks: tuple[str, ...]) -> set[str]:
        """Request reports through the leader, and return the nodes that it could not reach."""
        body = {
            "examination": run_id,
            "address": self._address(),
            "nodes": sorted(run.pending),
            "networks": list(networks),
        }
        try:
            async with asyncio.timeout(FORWARD_TIMEOUT):
                while True:
                    try:
                        reply = await self._call_leader("net.examine", body)
                        return {str(item) for item in reply.get("missing", ())}
                    except (TransportError, RemoteError) as error:
                        logger.info("diagnostics request not forwarded to leader, retrying: error=%s", error)
                    await asyncio.sleep(RETRY_INTERVAL)
        except TimeoutError:
            raise Unavailable("cannot run network diagnostics: no leader is available; try again") from None

    @staticmethod
    async def _wait_for_reports(run: _DiagnosticRun, state: ClusterState, unreachable: set[str]) -> None:
        """Wait for all reports, except from nodes that the leader or their peers cannot reach."""
        try:
            async with asyncio.timeout(REPORT_TIMEOUT):
                while run.pending - unreachable - _unreachable_peers(run, state):
                    run.report_received.clear()
                    await run.report_received.wait()
        except TimeoutError:
            logger.info("diagnostics reports timed out: nodes=%s", ", ".join(sorted(run.pending)))

    async def serve_report(self, peer: Peer, body: Body) -> Body:
        """Serve `net.report`: accept an agent's report."""
        run = self._runs.get(str(body.get("examination", "")))
        if run is None or peer.node_id not in run.pending:
            raise RemoteError("NotFound", "no diagnostics run is waiting for this report")
        try:
            report = codec.decode(NodeReport, bytes(body["report"]))
        except (KeyError, TypeError, codec.CodecError) as error:
            raise RemoteError("InvalidArgument", f"malformed report: {error}") from None
        if report.node_id != peer.node_id:
            raise RemoteError("PermissionDenied", "a node may only submit its own report")
        run.pending.discard(peer.node_id)
        run.reports[peer.node_id] = report
        run.report_received.set()
        return {}

    async def sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        """Return the network's sync status by node ID. Raises Unavailable."""
        try:
            reply = await self._call_leader("net.told", {"network": network_id})
        except (TransportError, RemoteError) as error:
            raise Unavailable(f"cannot get the network sync status from the leader: {error}") from None
        return decoding.convert(reply["nodes"], dict[str, NetworkSyncStatus])

    async def applied_versions(self, version: int) -> Mapping[str, int]:
        """Return the state's version that each connected node has applied. Raises Unavailable."""
        try:
            reply = await self._call_leader("net.applied", {"version": version})
        except (TransportError, RemoteError) as error:
            raise Unavailable(f"cannot ask the leader what the nodes have applied: {error}") from None
        return decoding.convert(reply["nodes"], dict[str, int])

    # ------------------------------------------------------------ leader

    async def serve_applied(self, _peer: Peer, body: Body) -> Body:
        """Serve `net.applied`. A session follows only the changes that concern it, so those that are behind
        `version` are woken to find that out.
        """
        sessions = sorted(self._notifier.sessions().items())
        for _, session in sessions:
            if session.networks.applied_version < int(body["version"]):
                session.dirty.set()
        return {"nodes": {node: session.networks.applied_version for node, session in sessions}}

    async def serve_diagnose(self, _peer: Peer, body: Body) -> Body:
        """Serve `net.examine`: forward the request to the agents and return the unreachable nodes."""
        message = m.DiagnoseRequest(
            request_id=str(body["examination"]),
            address=str(body["address"]),
            networks=tuple(str(item) for item in body["networks"]),
        )
        return {"missing": await self._notifier.notify({str(node): message for node in body["nodes"]})}

    async def serve_sync_status(self, _peer: Peer, body: Body) -> Body:
        """Serve `net.told`: return each session's table digest and applied version for a network."""
        network_id = str(body["network"])
        statuses = {
            node: {
                "digest": digest(session.networks.tables[network_id]),
                "version": session.networks.applied_version,
            }
            for node, session in sorted(self._notifier.sessions().items())
            if network_id in session.networks.tables
        }
        return {"nodes": statuses}


def _unreachable_peers(run: _DiagnosticRun, state: ClusterState) -> set[str]:
    """Return the IDs of nodes that any report so far lists as unreachable."""
    lost = {address for report in run.reports.values() for address in report.unreachable}
    return {node.id for node in state.nodes if node.vtep in lost}
