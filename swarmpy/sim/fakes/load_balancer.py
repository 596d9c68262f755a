"""Simulated kernel load balancing for sandboxes and the routing mesh.

The model tracks tables and backend selection, not packets. Requests and responses are delayed, and a change
is applied even if the agent has died in the meantime. As with the real adapter, an interrupted change leaves
a table without a fingerprint.
"""

import hashlib
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from swarmpy.model import codec
from swarmpy.model.network.dataplane import HostBinding
from swarmpy.ports import MeshPort, MeshTable, NetworkError, SandboxTable, VirtualService
from swarmpy.sim.fakes.calls import KernelSubsystem
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace


@dataclass(slots=True)
class InstalledTable:
    """A table in the kernel. `fingerprint` is "" if the table is incomplete or was modified."""

    table: Any
    fingerprint: str


class Netfilter(KernelSubsystem):
    """One machine's netfilter state. `exists` returns whether a sandbox exists."""

    def __init__(
        self,
        loop: SimLoop,
        name: str,
        seed: str,
        trace: Trace,
        exists: Callable[[str], bool] = lambda sandbox: True,
    ) -> None:
        super().__init__(loop, seed, (0.001, 0.02), NetworkError)
        self.name = name
        self.trace = trace
        self.exists = exists
        self.failure_rate = 0.0
        """Probability that a change fails with no effect."""
        self.partial_failure_rate = 0.0
        """Probability that a change is applied but fails before its fingerprint is written."""
        self.sandboxes: dict[str, InstalledTable] = {}
        self.mesh: InstalledTable | None = None
        self.firewall: InstalledTable | None = None
        self.ipsec: InstalledTable | None = None
        self.changes = 0
        """Number of changes applied."""
        self._round_robin: dict[tuple[str, object], int] = {}

    # ------------------------------------------------------------ connection routing

    def pick_backend(self, sandbox: str, vip: str) -> str | None:
        """Return the backend for the next connection from `sandbox` to `vip`.

        Return "" if the connection is refused, and None if it is dropped.
        """
        entry = self.sandboxes.get(sandbox)
        if entry is None or not self.exists(sandbox):
            return None
        for service in entry.table.services:
            if service.vip == vip:
                return self._next_backend(sandbox, vip, service.backends, service)
        return None

    def pick_ingress_backend(
        self, protocol: str, port: int, address: str = "", *, ipv6: bool = False
    ) -> str | None:
        """Like `pick_backend`, for an external connection to `port`. Return None if it is not published.

        `address` is the node address connected to; `ipv6` selects any IPv6 address.
        """
        ipv6 = ipv6 or ":" in address
        if self.mesh is None or not any((":" in own) == ipv6 for own in self.mesh.table.addresses):
            return None
        if not {(protocol, port, ""), (protocol, port, address)} & set(self.mesh.table.hosts):
            return None
        for item in self.mesh.table.ports:
            if (item.protocol, item.published) == (protocol, port):
                backends = tuple(backend for backend in item.backends if (":" in backend) == ipv6)
                return self._next_backend("", (protocol, port, ipv6), backends, item)
        return ""

    def target_port(self, protocol: str, port: int, backend: str) -> int:
        """Return the port on `backend` to which the routing mesh forwards the published `port`."""
        ports = self.mesh.table.ports if self.mesh is not None else ()
        return next(
            (
                item.backend_ports()[backend]
                for item in ports
                if (item.protocol, item.published) == (protocol, port)
            ),
            0,
        )

    def return_addresses(self, sandbox: str) -> frozenset[str]:
        """Return the node addresses through which `sandbox` can reply to routing mesh clients."""
        entry = self.sandboxes.get(sandbox)
        routes = entry.table.returns if entry else ()
        return frozenset(
            address for route in routes for address in (route.address, route.address6) if address
        )

    def _next_backend(
        self, sandbox: str, key: object, backends: tuple[str, ...], split: VirtualService | MeshPort
    ) -> str:
        if canaries := tuple(one for one in backends if one in split.canaries):
            stable = tuple(one for one in backends if one not in canaries)
            chosen = (self._turn(sandbox, (key, "share")) + 1) * split.percent % 100 < split.percent
            key, backends = ((key, "canary"), canaries) if chosen or not stable else (key, stable)
        position = self._turn(sandbox, key)
        return backends[position % len(backends)] if backends else ""

    def _turn(self, sandbox: str, key: object) -> int:
        position = self._round_robin.get((sandbox, key), 0)
        self._round_robin[sandbox, key] = position + 1
        return position

    # ------------------------------------------------------------ faults

    def flush(self, sandbox: str) -> None:
        """Simulate an external flush of a sandbox's rules."""
        if self.sandboxes.pop(sandbox, None):
            self.trace.emit(self.name, f"sandbox rules flushed: sandbox={sandbox}")

    def flush_mesh(self) -> None:
        """Simulate an external flush of the routing mesh rules."""
        self.mesh = None
        self.trace.emit(self.name, "routing mesh rules flushed")

    def flush_firewall(self) -> None:
        """Simulate an external flush of the VXLAN firewall."""
        self.firewall = None
        self.trace.emit(self.name, "VXLAN firewall rules flushed")

    def flush_ipsec(self) -> None:
        """Simulate an external flush of the IPsec state."""
        self.ipsec = None
        self.trace.emit(self.name, "IPsec state flushed")

    def power_cut(self) -> None:
        """Drop all state, as on power loss."""
        self.sandboxes = {}
        self.mesh = None
        self._round_robin = {}
        self._blocked_calls = []
        self.firewall = self.ipsec = None
        self.hanging = False

    def heal(self) -> None:
        """Clear all injected faults."""
        self.failure_rate = self.partial_failure_rate = 0.0
        self.latency = (0.001, 0.02)
        self.unhang()

    # ------------------------------------------------------------ requests

    def apply_table(self, install: Callable[[InstalledTable], None], table: object) -> str:
        """Install `table` and return its fingerprint, subject to injected full or partial failures."""
        if self.failure_rate and self.rng.random() < self.failure_rate:
            raise NetworkError("nftables request failed: Cannot allocate memory")
        fingerprint = hashlib.blake2b(codec.encode(table), digest_size=8).hexdigest()
        self.changes += 1
        if self.partial_failure_rate and self.rng.random() < self.partial_failure_rate:
            install(InstalledTable(table, ""))
            raise NetworkError("nftables request timed out")
        install(InstalledTable(table, fingerprint))
        return fingerprint

    def fingerprint_of(self, sandbox: str) -> str:
        """Return the fingerprint of a sandbox's table. Raises NetworkError."""
        self.require_sandbox(sandbox)
        entry = self.sandboxes.get(sandbox)
        return entry.fingerprint if entry else ""

    def require_sandbox(self, sandbox: str) -> None:
        """Raise NetworkError and drop the sandbox's table if the sandbox does not exist."""
        if not self.exists(sandbox):
            self.sandboxes.pop(sandbox, None)
            raise NetworkError(f"cannot open network namespace {sandbox}: No such file or directory")


class SimBalancer:
    """One agent's simulated load balancer port."""

    name = "nftables"

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def probe(self) -> bool:
        """Return True: load balancing is always supported."""
        return True

    async def observe(self, sandbox: str) -> str:
        """Return the fingerprint of the sandbox's installed table."""
        return await self.kernel.request(lambda: self.kernel.fingerprint_of(sandbox))

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Install `table` in the sandbox and return its fingerprint."""

        def apply_now() -> str:
            self.kernel.require_sandbox(sandbox)
            return self.kernel.apply_table(
                lambda entry: self.kernel.sandboxes.update({sandbox: entry}), table
            )

        return await self.kernel.request(apply_now)

    async def clear(self, sandbox: str) -> None:
        """Remove the sandbox's table."""
        await self.kernel.request(lambda: self.kernel.sandboxes.pop(sandbox, None))


class SimMesh:
    """One agent's simulated routing mesh port."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def observe(self) -> str:
        """Return the fingerprint of the installed table."""
        return await self.kernel.request(lambda: self.kernel.mesh.fingerprint if self.kernel.mesh else "")

    async def apply(self, table: MeshTable, before: MeshTable | None) -> str:
        """Install `table` for the host and ingress namespaces, and return its fingerprint."""

        def install(entry: InstalledTable) -> None:
            self.kernel.mesh = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove the routing mesh table."""

        def remove() -> None:
            self.kernel.mesh = None

        await self.kernel.request(remove)

    async def flush_host_ports(self, bindings: Collection[HostBinding]) -> None:
        """Do nothing: the simulated kernel tracks no flows."""
