"""Stub collaborators for running one part of the agent without the others."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.observed import Sandbox
from swarmpy.model.network.dataplane import L2Endpoint
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.ports import Disk, EndpointHandler, Engine, EngineUnavailableError, NetworkError, NetworkPorts
from swarmpy.ports.network import ResolveFunc
from swarmpy.sim.fakes.sockets import SimSockets


class StubState(LocalState):
    """Local state that is always up to date, with sandboxes supplied by the test."""

    def __init__(self, sandboxes: Callable[[], Mapping[str, Sandbox] | None]) -> None:
        super().__init__(tasks_complete=True, standalone_polled_at=math.inf)
        self._sandboxes = sandboxes

    def sandboxes(self) -> Mapping[str, Sandbox] | None:
        return self._sandboxes()


class NullLinkListener:
    def links_polled(self, *_: object) -> None:
        pass


class NullTaskNetwork:
    """A node without cluster networks."""

    def __init__(self, engine: Engine) -> None:
        self.engine_networks = EngineNetworks(engine, dict)

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        return {}

    def is_ready(self, task_id: str) -> bool:
        return True

    def link_errors(self) -> Mapping[str, str]:
        return {}

    def containers_polled(self, started_at: float) -> None:
        pass


def make_reconciler(
    node_id: str,
    address: str,
    ports: NetworkPorts,
    disk: Disk,
    state: LocalState,
    applied: Callable[[int], None] = lambda _seq: None,
) -> NetworkReconciler:
    """Return a network reconciler that has no task worker or link monitor to notify."""
    return NetworkReconciler(node_id, address, ports, disk, state, NullLinkListener(), lambda: None, applied)


class FakePathProber:
    """Fake `ports.PathProber`: packets of up to `widest` bytes arrive, and `servers` respond."""

    def __init__(self) -> None:
        self.widest, self.servers = 1450, frozenset({"10.0.1.100"})
        self.refused = False
        self.lacks_rules: bool | None = False
        self.blockers: tuple[str, ...] = ()
        self.asked: list[tuple[str, tuple[str, ...], int]] = []

    async def probe_overlay(
        self, namespace: str, source: L2Endpoint, targets: Sequence[L2Endpoint], size: int, timeout: float
    ) -> frozenset[L2Endpoint]:
        if self.refused:
            raise NetworkError("no such namespace")
        self.asked.append((source.address, tuple(target.address for target in targets), size))
        return frozenset(targets) if size <= self.widest else frozenset()

    async def probe_dns(
        self, namespace: str, addresses: Sequence[str], name: str, timeout: float
    ) -> frozenset[str]:
        return self.servers & set(addresses)

    async def lacks_engine_rules(self, *, fresh: bool) -> bool | None:
        return self.lacks_rules

    async def mesh_blockers(self) -> Sequence[str]:
        return self.blockers


class FakeEngine:
    """A fake Engine that only lists networks and describes itself."""

    def __init__(self) -> None:
        self.known: dict[str, str] = {"front": "n" * 25}
        self.is_starting, self.live_restore = False, True

    async def info(self) -> Mapping[str, Any]:
        if self.is_starting:
            raise EngineUnavailableError("not listening")
        return {"LiveRestoreEnabled": self.live_restore}

    async def foreign_networks(self) -> set[str]:
        return set()

    async def networks(self) -> Mapping[str, str]:
        return self.known


class NullPorts:
    """No-op DNS servers, driver and sandbox watcher."""

    def set_resolver(self, resolve: ResolveFunc) -> None: ...
    async def serve(self, network_id: str, namespace: str, addresses: Sequence[str]) -> None: ...
    async def withdraw(self, network_id: str) -> None: ...
    def invalidate_cache(self) -> None: ...
    async def start(self, handler: EndpointHandler) -> None: ...
    async def stop(self) -> None: ...
    async def wipe(self) -> None: ...
    async def wait_for(self, path: str, *, timeout: float) -> bool:
        return True


class UnreadableSockets(SimSockets):
    """Sockets for which every namespace is unreadable."""

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        await super().listening_ports(ports_by_pid)
        return {}
