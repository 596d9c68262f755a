"""Programs load balancers, the routing mesh and DNS servers, and checks the first two for drift."""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from functools import partial

from swarmpy.agent.network.drift import DriftLog, fingerprint_matches
from swarmpy.agent.poll_interval import Throttle
from swarmpy.model.network.dataplane import MeshTable, SandboxTable
from swarmpy.ports import NetworkError, NetworkPorts

logger = logging.getLogger(__name__)


class RuleManager:
    """Tracks what this process has programmed. Sandboxes are identified by their namespace path."""

    def __init__(self, ports: NetworkPorts, drift: DriftLog) -> None:
        self._ports = ports
        self._drift = drift
        self._programmed: dict[str, tuple[SandboxTable, str]] = {}
        self._preprogrammed = set[str]()
        """Sandboxes that were programmed while the Engine was still setting them up."""
        self._mesh: tuple[MeshTable, str] | None = None
        self.mesh_known = False
        """Whether `mesh` is known to match the kernel. A previous run may have left another."""
        self.dns_addresses: dict[str, tuple[str, ...]] = {}
        """The addresses on which DNS is served, by network ID."""
        self._throttle = Throttle(idle_factor=3.0, max_delay=2.0)

    @property
    def mesh(self) -> MeshTable | None:
        """The routing mesh known to be in the kernel."""
        return self._mesh[0] if self._mesh else None

    def tables(self) -> Mapping[str, SandboxTable]:
        """Return the load balancer tables known to be in the kernel, by sandbox path."""
        return {path: table for path, (table, _) in self._programmed.items()}

    def retain(self, paths: Collection[str]) -> None:
        """Forget all sandboxes except `paths`."""
        self._programmed = {key: one for key, one in self._programmed.items() if key in paths}
        self._preprogrammed &= self._programmed.keys()

    async def program_balancer(self, path: str, table: SandboxTable, previous: SandboxTable | None) -> None:
        """Program a sandbox's load balancer. Raises NetworkError."""
        try:
            fingerprint = await self._ports.balancer.apply(path, table, previous)
        except NetworkError:
            self._programmed.pop(path, None)
            raise
        self._programmed[path] = (table, fingerprint)
        self._preprogrammed.discard(path)
        self._drift.confirm_repaired(path)

    async def preprogram(self, path: str, table: SandboxTable) -> None:
        """Program the VIPs and isolation in a sandbox that the Engine is still setting up."""
        # The link for routing mesh replies does not exist yet, so return routes are added after the start.
        table = SandboxTable(services=table.services, ingress_peers=table.ingress_peers, dns=table.dns)
        current = self.tables().get(path)
        if current and (current.services, current.ingress_peers) == (table.services, table.ingress_peers):
            return
        try:
            await self.program_balancer(path, table, current)
            self._preprogrammed.add(path)
        except NetworkError as error:
            logger.info(
                "load balancer setup deferred until the container has started: sandbox=%s error=%s",
                path,
                error,
            )

    async def set_mesh(self, table: MeshTable | None, previous: MeshTable | None) -> None:
        """Program the routing mesh, or remove it if `table` is None. Raises NetworkError."""
        self._mesh = None
        self.mesh_known = False
        if table is None:
            await self._ports.mesh.clear()
        else:
            self._mesh = (table, await self._ports.mesh.apply(table, previous))
        self.mesh_known = True

    async def serve_dns(self, network_id: str, addresses: tuple[str, ...]) -> None:
        """Serve the network's DNS on exactly these addresses. Raises NetworkError."""
        if addresses:
            namespace = self._ports.overlay.namespace(network_id)
            await self._ports.dns.serve(network_id, namespace, addresses)
            self.dns_addresses[network_id] = addresses
        else:
            await self._ports.dns.withdraw(network_id)
            self.dns_addresses.pop(network_id, None)

    async def verify(self, running: Collection[str], should_yield: Callable[[], bool] | None) -> bool:
        """Forget drifted state in the `running` sandboxes and the mesh, so that it is reprogrammed.

        With `should_yield`, the check is throttled and returns False as soon as the callback returns true.
        With None, everything is checked at once.
        """
        clock = asyncio.get_running_loop().time
        if should_yield and self._throttle.delay(clock()):
            return True
        started = clock()
        for path, (_, fingerprint) in list(self._programmed.items()):
            if should_yield and should_yield():
                return False
            intact = await fingerprint_matches(partial(self._ports.balancer.observe, path), fingerprint)
            current = self._programmed.get(path)
            if not intact and path in running and current is not None and current[1] == fingerprint:
                if path not in self._preprogrammed:
                    self._drift.suspect(path, f"the load balancer in {path} was modified externally")
                del self._programmed[path]
        if self._mesh is not None and not await fingerprint_matches(self._ports.mesh.observe, self._mesh[1]):
            self._drift.record(
                "", "the routing mesh was modified externally, or an interface's addresses changed"
            )
            self._mesh = None
            self.mesh_known = False
        self._throttle.record_run(started, clock())
        return True
