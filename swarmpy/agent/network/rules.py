"""What this process programmed into balancers, routing mesh and name servers, and whether it is still there.

What belongs here: programming, remembering what the kernel surely holds, looking whether others changed it.
What does not: what should be there (plan/agent/network/reconcile), when it is looked at (reconciler.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from functools import partial

from swarmpy.agent.network.drift import Drift, holds
from swarmpy.agent.poll_interval import Pace
from swarmpy.model.dataplane import MeshTable, SandboxTable
from swarmpy.ports import FabricError, FabricPorts

logger = logging.getLogger(__name__)


class Rules:
    """See the file's charter. Namespaces are named by their paths."""

    def __init__(self, ports: FabricPorts, drift: Drift) -> None:
        self._ports, self._drift = ports, drift
        self._programmed: dict[str, tuple[SandboxTable, str]] = {}
        self._early = set[str]()
        """Those that were programmed while the Engine still made them."""
        self._mesh: tuple[MeshTable, str] | None = None
        self.mesh_known = False
        """Whether the kernel surely has no other mesh: an earlier life may have left one."""
        self.served: dict[str, tuple[str, ...]] = {}
        """Where names are served, by network."""
        self._pace = Pace(rest=3.0, longest=2.0)

    @property
    def mesh(self) -> MeshTable | None:
        """The routing mesh that the kernel surely holds."""
        return self._mesh[0] if self._mesh else None

    def tables(self) -> Mapping[str, SandboxTable]:
        """What the namespaces' balancers surely hold."""
        return {path: table for path, (table, _) in self._programmed.items()}

    def keep(self, paths: Collection[str]) -> None:
        """The other namespaces are gone."""
        self._programmed = {key: one for key, one in self._programmed.items() if key in paths}
        self._early &= self._programmed.keys()

    async def balance(self, path: str, table: SandboxTable, before: SandboxTable | None) -> None:
        """Program a namespace's balancer. Raises FabricError."""
        try:
            mark = await self._ports.balancer.apply(path, table, before)
        except FabricError:
            self._programmed.pop(path, None)
            raise
        self._programmed[path] = (table, mark)
        self._early.discard(path)
        self._drift.mended(path)

    async def prepare(self, path: str, table: SandboxTable) -> None:
        """Program what can be programmed in a namespace that the Engine still makes, and may change."""
        # The link that replies of the routing mesh take is not there yet: that part comes after the start.
        table = SandboxTable(services=table.services)
        known = self.tables().get(path)
        if known is not None and known.services == table.services:
            return
        try:
            await self.balance(path, table, known)
            self._early.add(path)
        except FabricError as error:
            logger.info("%s is programmed after its start: %s", path, error)

    async def set_mesh(self, table: MeshTable | None, before: MeshTable | None) -> None:
        """Program the routing mesh, None for no part in it. Raises FabricError."""
        self._mesh, self.mesh_known = None, False
        if table is None:
            await self._ports.mesh.clear()
        else:
            self._mesh = (table, await self._ports.mesh.apply(table, before))
        self.mesh_known = True

    async def serve(self, network_id: str, addresses: tuple[str, ...]) -> None:
        """Serve a network's names at these addresses only. Raises FabricError."""
        if addresses:
            namespace = self._ports.overlay.namespace(network_id)
            await self._ports.names.serve(network_id, namespace, addresses)
            self.served[network_id] = addresses
        else:
            await self._ports.names.withdraw(network_id)
            self.served.pop(network_id, None)

    async def verify(self, running: Collection[str], hurry: Callable[[], bool] | None) -> bool:
        """Forget what others changed in running containers' namespaces, so that it is programmed again. Rests
        in between, and ends early, with False, as soon as there is `hurry`; None: looks at all, now."""
        clock = asyncio.get_running_loop().time
        if hurry and self._pace.wait(clock()):
            return True
        began = clock()
        for path, (_, mark) in list(self._programmed.items()):
            if hurry and hurry():
                return False
            held = await holds(partial(self._ports.balancer.observe, path), mark)
            known = self._programmed.get(path)
            if not held and path in running and known is not None and known[1] == mark:
                if path not in self._early:
                    self._drift.suspect(path, f"the balancer of {path} was changed by others")
                del self._programmed[path]
        if self._mesh is not None and not await holds(self._ports.mesh.observe, self._mesh[1]):
            self._drift.note("", "the routing mesh was changed by others, or an interface's addresses were")
            self._mesh, self.mesh_known = None, False
        self._pace.worked(began, clock())
        return True
