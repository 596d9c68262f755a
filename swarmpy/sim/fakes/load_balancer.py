"""A simulated kernel's balancing of connections, which outlives the agent's process, and the ports to it.

What belongs here: tables of sandboxes and of the routing mesh, who would get the next connection, and the
ways in which all that misbehaves. What does not: deciding when it does (faults), packets.

A change reaches the kernel after a while and is carried out there even when the agent has died meanwhile; its
answer comes a while later. An agent that died between a change and its seal leaves a table without a
fingerprint, as the real one does.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from swarmpy.model import codec
from swarmpy.ports import MeshTable, NetworkError, SandboxTable
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, SimLoop
from swarmpy.sim.runtime.trace import Trace

T = TypeVar("T")


@dataclass(slots=True)
class InstalledTable:
    """A table in the kernel. `label` is "" where it is not as it was left."""

    table: Any
    fingerprint: str


class Netfilter:
    """One machine's kernel. `exists` tells which sandboxes there are."""

    def __init__(self, loop: SimLoop, name: str, seed: str, trace: Trace,
                 exists: Callable[[str], bool] = lambda sandbox: True) -> None:  # fmt: skip
        self.loop = loop
        self.name = name
        self.rng = random.Random(seed)  # noqa: S311  a simulation must be repeatable
        self.trace = trace
        self.exists = exists
        self.latency = (0.001, 0.02)
        self.failure_rate = 0.0
        """Chance that a change is refused, with nothing done."""
        self.partial_failure_rate = 0.0
        """Chance that a change is done, but ends with an error before it is sealed."""
        self.hanging = False
        self.sandboxes: dict[str, InstalledTable] = {}
        self.mesh: InstalledTable | None = None
        self.firewall: InstalledTable | None = None
        self.ipsec: InstalledTable | None = None
        self.changes = 0
        """Changes that were carried out."""
        self._round_robin: dict[tuple[str, object], int] = {}
        self._blocked_calls: list[Callable[[], None]] = []

    # ------------------------------------------------------------ what connections meet

    def pick_backend(self, sandbox: str, vip: str) -> str | None:
        """Who gets the next connection from the sandbox to the virtual address: a backend, "" where it is
        refused at once, None where it is sent into the void."""
        entry = self.sandboxes.get(sandbox)
        if entry is None or not self.exists(sandbox):
            return None
        for service in entry.table.services:
            if service.vip == vip:
                return self._next_backend(sandbox, vip, service.backends)
        return None

    def pick_ingress_backend(
        self, protocol: str, port: int, address: str = "", *, ipv6: bool = False
    ) -> str | None:
        """Who gets the next connection from outside to this port (of that address; `six`: of an IPv6 one) of
        the node, as `pick`; None where the port is not published."""
        ipv6 = ipv6 or ":" in address
        if self.mesh is None or not any((":" in own) == ipv6 for own in self.mesh.table.addresses):
            return None
        if not {(protocol, port, ""), (protocol, port, address)} & set(self.mesh.table.hosts):
            return None
        for item in self.mesh.table.ports:
            if (item.protocol, item.published) == (protocol, port):
                backends = tuple(backend for backend in item.backends if (":" in backend) == ipv6)
                return self._next_backend("", (protocol, port, ipv6), backends)
        return ""

    def target_port(self, protocol: str, port: int, backend: str) -> int:
        """The port at which the mesh reaches a backend that it picked for a published port."""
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
        """Addresses of the nodes through which the sandbox can answer clients of the routing mesh."""
        entry = self.sandboxes.get(sandbox)
        routes = entry.table.returns if entry else ()
        return frozenset(
            address for route in routes for address in (route.address, route.address6) if address
        )

    def _next_backend(self, sandbox: str, key: object, backends: tuple[str, ...]) -> str:
        position = self._round_robin.get((sandbox, key), 0)
        self._round_robin[sandbox, key] = position + 1
        return backends[position % len(backends)] if backends else ""

    # ------------------------------------------------------------ what befalls it

    def flush(self, sandbox: str) -> None:
        """Somebody flushes the rules of a sandbox."""
        if self.sandboxes.pop(sandbox, None):
            self.trace.emit(self.name, f"rules of {sandbox} are flushed")

    def flush_mesh(self) -> None:
        """Somebody flushes the rules of the host."""
        self.mesh = None
        self.trace.emit(self.name, "rules of the routing mesh are flushed")

    def flush_firewall(self) -> None:
        """Somebody flushes the firewall of the VXLAN ports."""
        self.firewall = None
        self.trace.emit(self.name, "rules of the guard are flushed")

    def flush_ipsec(self) -> None:
        """Somebody flushes what IPsec has."""
        self.ipsec = None
        self.trace.emit(self.name, "IPsec is flushed")

    def hang(self) -> None:
        """Changes wait."""
        self.hanging = True

    def unhang(self) -> None:
        """Go on, first with what waited."""
        self.hanging = False
        blocked_calls, self._blocked_calls = self._blocked_calls, []
        for call in blocked_calls:
            call()

    def power_cut(self) -> None:
        """The machine goes down; nothing of this is on a disk."""
        self.sandboxes, self.mesh, self._round_robin, self._blocked_calls = {}, None, {}, []
        self.firewall = self.ipsec = None
        self.hanging = False

    def heal(self) -> None:
        """Behave well from now on."""
        self.failure_rate = self.partial_failure_rate = 0.0
        self.latency = (0.001, 0.02)
        self.unhang()

    # ------------------------------------------------------------ requests

    async def request(self, action: Callable[[], T]) -> T:
        """Have the kernel do something."""
        future: asyncio.Future[T] = self.loop.create_future()
        self._schedule(self._execute, action, future)
        return await future

    def _schedule(self, action: Callable[..., None], *arguments: Any) -> None:
        delay = self.rng.uniform(*self.latency) / 2
        self.loop.call_at(self.loop.now + delay, action, *arguments, context=SIMULATOR_CONTEXT)

    def _execute(self, action: Callable[[], T], future: asyncio.Future[T]) -> None:
        if self.hanging:
            self._blocked_calls.append(lambda: self._execute(action, future))
            return
        result: Any = None
        error: NetworkError | None = None
        try:
            result = action()
        except NetworkError as raised:
            error = raised
        self._schedule(_resolve, future, result, error)

    def apply_table(self, install: Callable[[InstalledTable], None], table: object) -> str:
        """Carry out a change: it may be refused, or end before it is sealed."""
        if self.failure_rate and self.rng.random() < self.failure_rate:
            raise NetworkError("nftables refused: Cannot allocate memory")
        fingerprint = hashlib.blake2b(codec.encode(table), digest_size=8).hexdigest()
        self.changes += 1
        if self.partial_failure_rate and self.rng.random() < self.partial_failure_rate:
            install(InstalledTable(table, ""))
            raise NetworkError("the kernel does not answer about its network tables")
        install(InstalledTable(table, fingerprint))
        return fingerprint

    def fingerprint_of(self, sandbox: str) -> str:
        """Fingerprint of a sandbox. Raises FabricError."""
        self.require_sandbox(sandbox)
        entry = self.sandboxes.get(sandbox)
        return entry.fingerprint if entry else ""

    def require_sandbox(self, sandbox: str) -> None:
        """Raises FabricError where there is no such sandbox; its table goes with it."""
        if not self.exists(sandbox):
            self.sandboxes.pop(sandbox, None)
            raise NetworkError(f"the network namespace {sandbox} cannot be opened: No such file or directory")


def _resolve(future: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
        future.exception()  # seen, even when the client has gone


class SimBalancer:
    """ports.Balancer: one agent's."""

    name = "nftables"

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def probe(self) -> bool:
        """Whether the kernel can do it."""
        return True

    async def observe(self, sandbox: str) -> str:
        """Fingerprint of what the kernel has."""
        return await self.kernel.request(lambda: self.kernel.fingerprint_of(sandbox))

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Make the sandbox as the table says."""

        def apply_now() -> str:
            self.kernel.require_sandbox(sandbox)
            return self.kernel.apply_table(
                lambda entry: self.kernel.sandboxes.update({sandbox: entry}), table
            )

        return await self.kernel.request(apply_now)

    async def clear(self, sandbox: str) -> None:
        """Remove everything of ours from the sandbox."""
        await self.kernel.request(lambda: self.kernel.sandboxes.pop(sandbox, None))


class SimMesh:
    """ports.Mesh: one agent's."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        return await self.kernel.request(lambda: self.kernel.mesh.fingerprint if self.kernel.mesh else "")

    async def apply(self, table: MeshTable, before: MeshTable | None) -> str:
        """Make host and ingress namespace as the table says."""

        def install(entry: InstalledTable) -> None:
            self.kernel.mesh = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove everything of ours."""

        def remove() -> None:
            self.kernel.mesh = None

        await self.kernel.request(remove)
