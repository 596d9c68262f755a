"""Stub collaborators for running one part of the agent without the others."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.observed import Sandbox
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.ports import Disk, Engine, NetworkPorts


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

    def link_error(self, task_id: str) -> str:
        return ""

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
