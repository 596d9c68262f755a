"""What this process programmed into balancers, routing mesh and name servers, and whether it is still there.

What belongs here: programming, remembering what the kernel surely holds, looking whether others changed it.
What does not: what should be there (plan/agent/network/reconcile), when it is looked at (reconciler.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from functools import partial

from swarmpy.agent.network.drift import DriftLog, fingerprint_matches
from swarmpy.agent.poll_interval import Throttle
from swarmpy.model.dataplane import MeshTable, SandboxTable
from swarmpy.ports import NetworkError, NetworkPorts

logger = logging.getLogger(__name__)


class RuleManager:
    """See the file's charter. Namespaces are named by their paths."""

    def __init__(self, ports: NetworkPorts, drift: DriftLog) -> None:
        self._ports, self._drift = ports, drift
        self._programmed: dict[str, tuple[SandboxTable, str]] = {}
        self._preprogrammed = set[str]()
        """Those that were programmed while the Engine still made them."""
        self._mesh: tuple[MeshTable, str] | None = None
        self.mesh_known = False
        """Whether the kernel surely has no other mesh: an earlier life may have left one."""
        self.dns_addresses: dict[str, tuple[str, ...]] = {}
        """Where names are served, by network."""
        self._throttle = Throttle(idle_factor=3.0, max_delay=2.0)

    @property
    def mesh(self) -> MeshTable | None:
        """The routing mesh that the kernel surely holds."""
        return self._mesh[0] if self._mesh else None

    def tables(self) -> Mapping[str, SandboxTable]:
        """What the namespaces' balancers surely hold."""
        return {path: table for path, (table, _) in self._programmed.items()}

    def retain(self, paths: Collection[str]) -> None:
        """The other namespaces are gone."""
        self._programmed = {key: one for key, one in self._programmed.items() if key in paths}
        self._preprogrammed &= self._programmed.keys()

    async def program_balancer(self, path: str, table: SandboxTable, previous: SandboxTable | None) -> None:
        """Program a namespace's balancer. Raises FabricError."""
        try:
            fingerprint = await self._ports.balancer.apply(path, table, previous)
        except NetworkError:
            self._programmed.pop(path, None)
            raise
        self._programmed[path] = (table, fingerprint)
        self._preprogrammed.discard(path)
        self._drift.confirm_repaired(path)

    async def preprogram(self, path: str, table: SandboxTable) -> None:
        """Program what can be programmed in a namespace that the Engine still makes, and may change."""
        # The link that replies of the routing mesh take is not there yet: that part comes after the start.
        table = SandboxTable(services=table.services)
        current = self.tables().get(path)
        if current is not None and current.services == table.services:
            return
        try:
            await self.program_balancer(path, table, current)
            self._preprogrammed.add(path)
        except NetworkError as error:
            logger.info("%s is programmed after its start: %s", path, error)

    async def set_mesh(self, table: MeshTable | None, previous: MeshTable | None) -> None:
        """Program the routing mesh, None for no part in it. Raises FabricError."""
        self._mesh, self.mesh_known = None, False
        if table is None:
            await self._ports.mesh.clear()
        else:
            self._mesh = (table, await self._ports.mesh.apply(table, previous))
        self.mesh_known = True

    async def serve_dns(self, network_id: str, addresses: tuple[str, ...]) -> None:
        """Serve a network's names at these addresses only. Raises FabricError."""
        if addresses:
            namespace = self._ports.overlay.namespace(network_id)
            await self._ports.dns.serve(network_id, namespace, addresses)
            self.dns_addresses[network_id] = addresses
        else:
            await self._ports.dns.withdraw(network_id)
            self.dns_addresses.pop(network_id, None)

    async def verify(self, running: Collection[str], should_yield: Callable[[], bool] | None) -> bool:
        """Forget what others changed in running containers' namespaces, so that it is programmed again. Rests
        in between, and ends early, with False, as soon as there is `hurry`; None: looks at all, now."""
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
                    self._drift.suspect(path, f"the balancer of {path} was changed by others")
                del self._programmed[path]
        if self._mesh is not None and not await fingerprint_matches(self._ports.mesh.observe, self._mesh[1]):
            self._drift.record("", "the routing mesh was changed by others, or an interface's addresses were")
            self._mesh, self.mesh_known = None, False
        self._throttle.record_run(started, clock())
        return True
