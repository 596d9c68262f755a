"""The doctor: has the nodes' networks examined, and says what is wrong with them.

The manager that was asked opens an examination and has the leader pass it to the agents over their sessions;
each agent looks, mends, and calls the asking manager with its report (`net.report`). It also tells what the
leader knows of how far each node follows a network (`net.told`).
What does not belong here: judging (plan/network/diagnostics), looking (agent/network/diagnostics).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

import msgspec

from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.leader_client import CallLeader
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.diagnostics import NetworkSyncStatus, NodeReport
from swarmpy.model.errors import NotFound, Unavailable
from swarmpy.model.ids import random_id
from swarmpy.model.network_tables import digest
from swarmpy.plan.network import diagnostics
from swarmpy.ports import Body, Diagnosis, Entropy, Peer, RemoteError, TransportError
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

FORWARD_TIMEOUT = 5.0
"""Seconds within which a leader must pass an examination on."""
RETRY_INTERVAL = 0.2
REPORT_TIMEOUT = 14.0
"""Seconds within which agents must report: they look for 5 at most, try for 3 and deliver in 5."""


@dataclass(slots=True)
class _DiagnosticRun:
    """One examination under way."""

    pending: set[str]
    reports: dict[str, NodeReport] = field(default_factory=dict)
    report_received: asyncio.Event = field(default_factory=asyncio.Event)


class NetworkDiagnostics:
    """Both halves: the asking manager's and the leader's, who has the agents' sessions."""

    def __init__(
        self, entropy: Entropy, address: Callable[[], str], call_leader: CallLeader, notifier: AgentNotifier
    ) -> None:
        self._entropy, self._address = entropy, address
        self._call_leader, self._notifier = call_leader, notifier
        self._runs: dict[str, _DiagnosticRun] = {}

    # ------------------------------------------------------------ the asking manager's half

    async def diagnose(
        self, read_state: Callable[[], Awaitable[ClusterState]], networks: tuple[str, ...]
    ) -> Diagnosis:
        """Examine these networks on the nodes that carry them; all on all nodes where none is named. `read`
        gives the world. Raises Refusal."""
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
        probe_count = sum(report.tried for report in run.reports.values())
        return Diagnosis(
            network_ids, tuple(sorted(run.reports)), tuple(sorted(run.pending)), probe_count, findings
        )

    async def _request_reports(self, run_id: str, run: _DiagnosticRun, networks: tuple[str, ...]) -> set[str]:
        """Have a leader ask the agents; returns the nodes that it did not reach."""
        body = {"examination": run_id, "address": self._address(), "nodes": sorted(run.pending),
                "networks": list(networks)}  # fmt: skip
        try:
            async with asyncio.timeout(FORWARD_TIMEOUT):
                while True:
                    try:
                        reply = await self._call_leader("net.examine", body)
                        return {str(item) for item in reply.get("missing", ())}
                    except (TransportError, RemoteError) as error:
                        logger.info("the examination is not passed on yet: %s", error)
                    await asyncio.sleep(RETRY_INTERVAL)
        except TimeoutError:
            raise Unavailable("there is no leader that could ask the nodes; try again") from None

    @staticmethod
    async def _wait_for_reports(run: _DiagnosticRun, state: ClusterState, unreachable: set[str]) -> None:
        """Wait for all reports, but not for machines that others do not hear either."""
        try:
            async with asyncio.timeout(REPORT_TIMEOUT):
                while run.pending - unreachable - _unreachable_peers(run, state):
                    run.report_received.clear()
                    await run.report_received.wait()
        except TimeoutError:
            logger.info("no report from %s", ", ".join(sorted(run.pending)))

    async def serve_report(self, peer: Peer, body: Body) -> Body:
        """`net.report`: an agent says what it found."""
        run = self._runs.get(str(body.get("examination", "")))
        if run is None or peer.node_id not in run.pending:
            raise RemoteError("NotFound", "nobody waits for that report")
        try:
            report = codec.decode(NodeReport, bytes(body["report"]))
        except (KeyError, TypeError, codec.CodecError) as error:
            raise RemoteError("InvalidArgument", f"the report is malformed: {error}") from None
        if report.node_id != peer.node_id:
            raise RemoteError("PermissionDenied", "a node may only report of itself")
        run.pending.discard(peer.node_id)
        run.reports[peer.node_id] = report
        run.report_received.set()
        return {}

    async def sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        """How far each node follows the network, by node id. Raises Unavailable."""
        try:
            reply = await self._call_leader("net.told", {"network": network_id})
        except (TransportError, RemoteError) as error:
            raise Unavailable(f"the leader does not say how far the nodes are: {error}") from None
        return msgspec.convert(reply["nodes"], dict[str, NetworkSyncStatus])

    # ------------------------------------------------------------ the leader's half

    async def serve_diagnose(self, _peer: Peer, body: Body) -> Body:
        """`net.examine`: pass it to the agents; answers who is missing."""
        message = m.DiagnoseRequest(
            request_id=str(body["examination"]), address=str(body["address"]),
            networks=tuple(str(item) for item in body["networks"]),
        )  # fmt: skip
        return {"missing": await self._notifier.notify({str(node): message for node in body["nodes"]})}

    async def serve_sync_status(self, _peer: Peer, body: Body) -> Body:
        """`net.told`: what sessions were told of a network."""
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
    """The nodes that the probes of a node that reported do not hear."""
    lost = {address for report in run.reports.values() for address in report.unreachable}
    return {node.id for node in state.nodes if node.vtep in lost}
