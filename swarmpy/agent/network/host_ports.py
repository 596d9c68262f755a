"""Flushes stale conntrack entries when a container with host-mode ports starts or stops.

The Engine's DNAT rule applies only to new flows. A UDP sender that keeps its socket would stay bound to the
previous container, or to the host itself if it sent while there was none.
"""

import asyncio
import logging

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.local_state import LocalState
from swarmpy.model.network.dataplane import HostBinding
from swarmpy.plan.agent.network import host_ports
from swarmpy.ports import NetworkError, RoutingMesh

logger = logging.getLogger(__name__)


class HostPortFlusher:
    """Follows the host-mode ports of the running tasks in `state`. All are flushed once at startup."""

    def __init__(self, mesh: RoutingMesh, state: LocalState) -> None:
        self._mesh = mesh
        self._state = state
        self._flushed = frozenset[HostBinding]()
        self._wake = asyncio.Event()
        self._backoff = Backoff(logger)

    def containers_polled(self) -> None:
        """Request a flush if the bindings have changed."""
        if self._bindings() != self._flushed:
            self._wake.set()

    async def run(self) -> None:
        """Flush until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            current = self._bindings()
            try:
                if changed := host_ports.to_flush(self._flushed, current):
                    await self._mesh.flush_host_ports(changed)
            except NetworkError as error:
                message = f"cannot delete stale flows of host-mode ports: error={error}"
                await asyncio.sleep(self._backoff.record_failure("flush", message))
            else:
                self._flushed = current
                self._backoff.reset("flush")
            self.containers_polled()

    def _bindings(self) -> frozenset[HostBinding]:
        tasks = self._state.tasks
        return frozenset(
            binding
            for key, sandbox in (self._state.task_sandboxes or {}).items()
            if sandbox.ports and sandbox.path and key in tasks
            for binding in host_ports.bindings_of(tasks[key].assigned, sandbox.path, sandbox.ports)
        )
