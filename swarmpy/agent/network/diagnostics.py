"""The node's side of `swarmpy net doctor`.

Reconciles all networks, probes the underlay, the overlays and DNS, checks the Engine, and sends the results
to the requesting manager over `net.report`. `plan.network.diagnostics` interprets them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping

from swarmpy.agent.network.engine_firewall import confirm_loss
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.model import codec
from swarmpy.model.messages import DiagnoseRequest
from swarmpy.model.network.diagnostics import NetworkProblem, NodeReport, OverlayPath, UnderlayPath
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.tables import NetworkTable, digest
from swarmpy.plan.agent.network import local_tables, probes
from swarmpy.plan.network import diagnostics
from swarmpy.ports import Engine, EngineError, NetworkError, RemoteError, RpcTransport, TransportError

logger = logging.getLogger(__name__)

RECONCILE_TIMEOUT = 5.0
"""Seconds to wait for the reconciliation pass."""
PROBE_TIMEOUT = 2.5
"""Seconds for which a probe is retried, because the peer may still be repairing its side."""
HOST_TIMEOUT = 3.0
"""Seconds to wait for what the host uses. After that, the manager uses the node's last report."""
SMALL_PACKET_BYTES = 84
"""Size in bytes of a small probe packet, the same as `ping`'s."""
REPORT_TIMEOUT = 5.0
MAX_CONCURRENT_RUNS = 4
"""Maximum concurrent runs. Further requests are ignored."""
MAX_FINDINGS = 200
"""Maximum failures of each kind in a report."""
PROXY_HINT = "correct this; the node retries by itself"


class NodeDiagnostics:
    """Runs network diagnostics on request.

    `running_standalones` returns the IDs of the running standalone containers that have attachments.
    `read_host` returns what the host uses at this moment.
    """

    def __init__(
        self,
        node_id: str,
        transport: RpcTransport,
        engine: Engine,
        reconciler: NetworkReconciler,
        peer_monitor: PeerMonitor,
        running_standalones: Callable[[], Collection[str]],
        read_host: Callable[[], Awaitable[HostUsage]],
        proxy_problems: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._read_host = read_host
        self._proxy_problems = proxy_problems
        self._node_id = node_id
        self._transport = transport
        self._engine = engine
        self._reconciler = reconciler
        self._peer_monitor = peer_monitor
        self._running_standalones = running_standalones
        self._running: set[asyncio.Task[None]] = set()

    def start(self, request: DiagnoseRequest) -> None:
        """Run diagnostics in the background and report to the requesting manager."""
        if len(self._running) < MAX_CONCURRENT_RUNS:
            task = asyncio.create_task(self._run_and_report(request), name="diagnostics")
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    async def stop(self) -> None:
        """Cancel all runs and wait for them to end."""
        running = list(self._running)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def _run_and_report(self, request: DiagnoseRequest) -> None:
        report = await self.diagnose(request.networks)
        body = {"node_id": self._node_id, "examination": request.request_id, "report": codec.encode(report)}
        try:
            await self._transport.call(request.address, "net.report", body, timeout=REPORT_TIMEOUT)
        except (TransportError, RemoteError) as error:
            logger.info("cannot deliver diagnostics report: manager=%s error=%s", request.address, error)

    async def diagnose(self, networks: tuple[str, ...]) -> NodeReport:
        """Return the report for `networks`, or for all networks if it is empty."""
        findings: list[NetworkProblem] = []
        try:
            async with asyncio.timeout(RECONCILE_TIMEOUT):
                await self._reconciler.reconcile_now()
        except TimeoutError:
            findings.append(
                NetworkProblem("", f"network reconciliation did not finish within {RECONCILE_TIMEOUT:g} s")
            )
        tables = {key: one for key, one in self._reconciler.tables.items() if not networks or key in networks}
        (host, paths, overlay_paths), *results = await asyncio.gather(
            asyncio.gather(self._host_usage(), self._probe_underlay(tables), self._probe_overlays(tables)),
            self._check_dns(tables),
            self._check_engine_networks(tables),
            self._check_standalone_links(tables),
            self._check_engine_rules(),
        )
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
            host=host,
        )

    async def _host_usage(self) -> HostUsage | None:
        try:
            return await asyncio.wait_for(self._read_host(), HOST_TIMEOUT)
        except TimeoutError:
            return None

    def _known_problems(self) -> list[NetworkProblem]:
        """Return the reconciler's and the peer monitor's errors, except for paths, which are probed again."""
        findings: list[NetworkProblem] = []
        for key, text in sorted(self._reconciler.problems.items()):
            subject = key.partition(" ")[2]
            findings.append(NetworkProblem(subject if subject in self._reconciler.tables else "", text))
        if "probes" in self._peer_monitor.problems:
            findings.append(NetworkProblem("", self._peer_monitor.problems["probes"]))
        findings += (NetworkProblem("", text, PROXY_HINT) for text in self._proxy_problems())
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
        """Probe each other node through one overlay network."""
        source, peers = diagnostics.probe_targets(table, self._node_id)
        if source is None or not peers:
            return []
        prober = self._reconciler.ports.path_prober
        namespace = self._reconciler.ports.overlay.namespace(table.id)
        targets = list(peers.values())
        small, full = await asyncio.gather(
            _or_none(prober.probe_overlay(namespace, source, targets, SMALL_PACKET_BYTES, PROBE_TIMEOUT)),
            _or_none(prober.probe_overlay(namespace, source, targets, table.mtu, PROBE_TIMEOUT)),
        )
        full_ok = full or frozenset()
        reachable = (small or frozenset()) | (full or frozenset())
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
            NetworkProblem(table.id, f"the DNS server at {address} does not respond")
            for address in addresses
            if address not in (answered or ())
        ]

    async def _check_engine_networks(self, tables: Mapping[str, NetworkTable]) -> list[NetworkProblem]:
        """Check that the Engine has each network on which local tasks are serving."""
        try:
            engine_networks = await self._engine.networks()
        except EngineError as error:
            return [NetworkProblem("", f"cannot list the Engine's networks: {error}")]
        in_use = [
            table
            for table in tables.values()
            if any(endpoint.node_id == self._node_id and endpoint.serving for endpoint in table.endpoints)
        ]
        return [
            NetworkProblem(
                table.id, f"network {table.name} is missing from the Engine, although tasks are running on it"
            )
            for table in in_use
            if table.id not in engine_networks.values()
        ]

    async def _check_standalone_links(self, tables: Mapping[str, NetworkTable]) -> list[NetworkProblem]:
        """Find standalone containers that lost their link. Tasks that lose theirs are replaced instead."""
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
                    f"container {endpoint.name} has lost its link to the network",
                    f"docker restart {endpoint.name}",
                )
                for endpoint in table.endpoints
                if endpoint.node_id == self._node_id
                and endpoint.id in running
                and endpoint.mac not in attached_macs
            ]
        return findings

    async def _check_engine_rules(self) -> list[NetworkProblem]:
        loss = await confirm_loss(self._reconciler.ports.path_prober, self._engine)
        return [NetworkProblem("", loss.detail, loss.fix)] if loss else []

    async def _check_mesh_forwarding(self) -> list[NetworkProblem]:
        return [
            NetworkProblem(
                "",
                f"the firewall chain `{chain}` drops forwarded packets, so published ports are "
                "unreachable on this node",
                f"allow routing mesh traffic: nft insert rule {chain} iifname gwi accept, and the same "
                "with oifname",
            )
            for chain in await self._reconciler.ports.path_prober.mesh_blockers()
        ]


async def _or_none[T](probe: Awaitable[T]) -> T | None:
    """Return the probe's result, or None on a NetworkError, which is then reported as no response."""
    try:
        return await probe
    except NetworkError as error:
        logger.info("diagnostic probe failed: error=%s", error)
        return None
