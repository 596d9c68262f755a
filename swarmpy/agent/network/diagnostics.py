"""The agent under examination: it looks at all its networks at once, mends them, tries them out, and reports.

What belongs here: asking the network's worker, the probes, the trials and the Engine, and sending what they
say to the manager that asked (`net.report`). What does not: what it means (plan/network/diagnostics).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TypeVar

from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.model import codec
from swarmpy.model.diagnostics import NetworkProblem, NodeReport, OverlayPath, UnderlayPath
from swarmpy.model.messages import DiagnoseRequest
from swarmpy.model.network_tables import NetworkTable, digest
from swarmpy.plan.agent.network import local_tables, probes
from swarmpy.plan.network import diagnostics
from swarmpy.ports import Engine, EngineError, NetworkError, RemoteError, RpcTransport, TransportError

logger = logging.getLogger(__name__)

RECONCILE_TIMEOUT = 5.0
"""Seconds within which the network must come to rest."""
PROBE_TIMEOUT = 2.5
"""Seconds for which a trial is repeated: the other side may still be mending."""
SMALL_PACKET_BYTES = 84
"""Bytes of a small packet, as `ping` sends it."""
REPORT_TIMEOUT = 5.0
MAX_CONCURRENT_RUNS = 4
"""Examinations at a time; what comes more is not answered."""
MAX_FINDINGS = 200
"""Failures of one kind in a report: it says enough."""

T = TypeVar("T")


class NodeDiagnostics:
    """See the file's charter. `guests()`: the containers of users that run and are in networks."""

    def __init__(
        self,
        node_id: str,
        transport: RpcTransport,
        engine: Engine,
        reconciler: NetworkReconciler,
        peer_monitor: PeerMonitor,
        running_standalones: Callable[[], Collection[str]],
    ) -> None:
        self._node_id, self._transport, self._engine = node_id, transport, engine
        self._reconciler, self._peer_monitor, self._running_standalones = (
            reconciler,
            peer_monitor,
            running_standalones,
        )
        self._running: set[asyncio.Task[None]] = set()
        self._had_engine_rules = False
        """Whether the Engine was ever seen to have firewall rules: it may be told to make none."""

    async def record_baseline(self) -> None:
        """Look at the node as it is while all is well."""
        self._had_engine_rules = self._had_engine_rules or bool(
            await self._reconciler.ports.path_prober.has_engine_rules()
        )

    def start(self, request: DiagnoseRequest) -> None:
        """Look, and report to whoever asked."""
        if len(self._running) < MAX_CONCURRENT_RUNS:
            task = asyncio.create_task(self._run_and_report(request), name="examination")
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    async def stop(self) -> None:
        """End all."""
        running = list(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def _run_and_report(self, request: DiagnoseRequest) -> None:
        report = await self.diagnose(request.networks)
        body = {
            "node_id": self._node_id, "examination": request.request_id, "report": codec.encode(report)
        }  # fmt: skip
        try:
            await self._transport.call(request.address, "net.report", body, timeout=REPORT_TIMEOUT)
        except (TransportError, RemoteError) as error:
            logger.info("the report for %s cannot be delivered: %s", request.address, error)

    async def diagnose(self, networks: tuple[str, ...]) -> NodeReport:
        """Everything about these networks, about all where none is named."""
        findings: list[NetworkProblem] = []
        try:
            async with asyncio.timeout(RECONCILE_TIMEOUT):
                await self._reconciler.reconcile_now()
        except TimeoutError:
            findings.append(
                NetworkProblem("", f"its network did not come to rest within {RECONCILE_TIMEOUT:g} s")
            )
        tables = {key: one for key, one in self._reconciler.tables.items() if not networks or key in networks}
        paths, overlay_paths, *results = await asyncio.gather(
            self._probe_underlay(tables), self._probe_overlays(tables), self._check_dns(tables), self._check_engine_networks(tables),
            self._check_standalone_links(tables), self._check_engine_rules(),
        )  # fmt: skip
        findings += [
            *self._known_problems(),
            *(item for batch in results for item in batch),
            *await self._check_mesh_forwarding(),
        ]
        failed = [path for path in overlay_paths if not path.full]
        return NodeReport(
            node_id=self._node_id,
            digests={key: digest(table) for key, table in sorted(tables.items())},
            problems=tuple(findings[:MAX_FINDINGS]),
            repairs=self._reconciler.drift.recent(),
            paths=tuple([path for path in paths if not path.full][:MAX_FINDINGS]),
            overlay_paths=tuple(failed[:MAX_FINDINGS]),
            tried=len(paths) + len(overlay_paths),
            unreachable=self._peer_monitor.lost,
        )

    def _known_problems(self) -> list[NetworkProblem]:
        """What worker and probes could not do; paths are tried anew instead of quoted."""
        findings: list[NetworkProblem] = []
        for key, text in sorted(self._reconciler.problems.items()):
            subject = key.partition(" ")[2]
            findings.append(NetworkProblem(subject if subject in self._reconciler.tables else "", text))
        if "probes" in self._peer_monitor.problems:
            findings.append(NetworkProblem("", self._peer_monitor.problems["probes"]))
        return findings

    async def _probe_underlay(self, tables: Mapping[str, NetworkTable]) -> list[UnderlayPath]:
        sizes = probes.probe_sizes(tables)
        sizes.pop(self._reconciler.local_address(), None)
        return (
            await self._peer_monitor.probe_paths(sizes, PROBE_TIMEOUT) if self._peer_monitor.is_bound else []
        )

    async def _probe_overlays(self, tables: Mapping[str, NetworkTable]) -> list[OverlayPath]:
        results = await asyncio.gather(*(self._probe_overlay(table) for table in tables.values()))
        return [item for batch in results for item in batch]

    async def _probe_overlay(self, table: NetworkTable) -> list[OverlayPath]:
        """Through one network to each other node."""
        source, peers = diagnostics.probe_targets(table, self._node_id)
        if source is None or not peers:
            return []
        prober, namespace = (
            self._reconciler.ports.path_prober,
            self._reconciler.ports.overlay.namespace(table.id),
        )
        targets = list(peers.values())
        small, full = await asyncio.gather(
            _or_none(prober.probe_overlay(namespace, source, targets, SMALL_PACKET_BYTES, PROBE_TIMEOUT)),
            _or_none(prober.probe_overlay(namespace, source, targets, table.mtu, PROBE_TIMEOUT)),
        )
        full_ok, reachable = full or frozenset(), (small or frozenset()) | (full or frozenset())
        return [
            OverlayPath(table.id, node, one.address, one in reachable, one in full_ok)
            for node, one in peers.items()
        ]

    async def _check_dns(self, tables: Mapping[str, NetworkTable]) -> list[NetworkProblem]:
        results = await asyncio.gather(*(self._check_network_dns(table) for table in tables.values()))
        return [item for batch in results for item in batch]

    async def _check_network_dns(self, table: NetworkTable) -> list[NetworkProblem]:
        addresses = local_tables.dns_addresses(table)
        name = next((endpoint.name for endpoint in table.endpoints), "")
        if not addresses or not name:
            return []
        namespace = self._reconciler.ports.overlay.namespace(table.id)
        answered = await _or_none(
            self._reconciler.ports.path_prober.probe_dns(namespace, addresses, name, PROBE_TIMEOUT)
        )
        return [
            NetworkProblem(table.id, f"its name server at {address} does not answer")
            for address in addresses
            if address not in (answered or ())
        ]

    async def _check_engine_networks(self, tables: Mapping[str, NetworkTable]) -> list[NetworkProblem]:
        """The Engine's own networks, through which containers that run here are on ours."""
        try:
            engine_networks = await self._engine.networks()
        except EngineError as error:
            return [NetworkProblem("", f"its Engine does not say which networks it has: {error}")]
        in_use = [
            table
            for table in tables.values()
            if any(endpoint.node_id == self._node_id and endpoint.serving for endpoint in table.endpoints)
        ]
        return [
            NetworkProblem(
                table.id, f"its Engine has no network {table.name} of this cluster, though tasks on it run"
            )
            for table in in_use
            if engine_networks.get(table.name) != table.id
        ]

    async def _check_standalone_links(self, tables: Mapping[str, NetworkTable]) -> list[NetworkProblem]:
        """Containers of users without their link. Tasks that lost theirs are replaced."""
        try:
            links = await self._reconciler.ports.overlay.observe()
        except NetworkError as error:
            return [NetworkProblem("", str(error))]
        findings: list[NetworkProblem] = []
        running = self._running_standalones()
        for key, table in tables.items():
            attached_macs = {veth.mac for veth in links[key].plugs.values()} if key in links else set()
            findings += [
                NetworkProblem(
                    key,
                    f"container {endpoint.name} has lost its link to it",
                    f"docker restart {endpoint.name}",
                )
                for endpoint in table.endpoints
                if endpoint.node_id == self._node_id
                and endpoint.id in running
                and endpoint.mac not in attached_macs
            ]
        return findings

    async def _check_engine_rules(self) -> list[NetworkProblem]:
        await self.record_baseline()
        if (
            not self._had_engine_rules
            or await self._reconciler.ports.path_prober.has_engine_rules() is not False
        ):
            return []
        return [
            NetworkProblem(
                "",
                "the Engine's own firewall rules are gone (nft flush ruleset?): containers do not get out of "
                "it, and ports published with mode=host do not answer",
                "restart the Engine there, which makes them anew (systemctl restart docker)",
            )
        ]

    async def _check_mesh_forwarding(self) -> list[NetworkProblem]:
        return [
            NetworkProblem(
                "",
                f"the firewall chain `{chain}` drops forwarded packets, so published ports do not "
                "answer there",
                f"let the routing mesh pass: nft insert rule {chain} iifname gwi accept, and the same "
                "with oifname",
            )
            for chain in await self._reconciler.ports.path_prober.mesh_blockers()
        ]


async def _or_none(probe: Awaitable[T]) -> T | None:
    """The result, None where the kernel refused: that nothing answers is what is reported then."""
    try:
        return await probe
    except NetworkError as error:
        logger.info("a trial could not be made: %s", error)
        return None
