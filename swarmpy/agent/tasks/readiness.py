"""Polling of containers' listening sockets while their tasks wait for readiness.

Level-triggered: each plan replaces the set of awaited ports (see `plan.agent.tasks.readiness`). Nothing is
persisted. After a restart, a listening container is detected by the first poll, and any other gets its full
timeout again.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from swarmpy.plan.agent.tasks.model import Container
from swarmpy.plan.agent.tasks.readiness import AwaitPorts, SocketState
from swarmpy.ports import Sockets

logger = logging.getLogger(__name__)

POLL_INTERVAL = 0.05
"""Seconds between polls while any port is awaited."""
IDLE_FACTOR = 4.0
"""Minimum idle time after a poll, as a multiple of its duration. Bounds CPU use when many containers
start.
"""
UNREADABLE_TIMEOUT = 1.0
"""Seconds for which an unreadable namespace is assumed to belong to a container that just exited. After that,
it is treated as inaccessible.
"""
EXIT_TIMEOUT = 30.0
"""The same for a routed task, and once any namespace has been read. A busy Engine reports an exit late."""

ProcessKey = tuple[str, int]
"""(container ID, PID). A restarted container is tracked afresh."""


class ReadinessMonitor:
    """Polls the awaited ports. `wake` requests a new plan; `refresh` requests a container listing first."""

    def __init__(self, sockets: Sockets, wake: Callable[[], None], refresh: Callable[[], None]) -> None:
        self._sockets = sockets
        self._wake = wake
        self._refresh = refresh
        self._first_seen: dict[ProcessKey, float] = {}
        """When each running process was first seen."""
        self._open_ports: dict[ProcessKey, frozenset[int]] = {}
        self._hidden_at: dict[ProcessKey, float] = {}
        """When each namespace that cannot be read starts to count as inaccessible."""
        self._has_read = False
        self._awaited: dict[ProcessKey, AwaitPorts] = {}
        self._deadlines: dict[ProcessKey, float] = {}
        self._has_work = asyncio.Event()

    def update(self, containers: Iterable[Container]) -> None:
        """Record a container listing and forget processes that are no longer running."""
        now = asyncio.get_running_loop().time()
        alive = {_process_key(container) for container in containers if container.alive}
        self._first_seen = {key: self._first_seen.get(key, now) for key in alive}
        self._open_ports = {key: ports for key, ports in self._open_ports.items() if key in alive}
        self._hidden_at = {key: at for key, at in self._hidden_at.items() if key in alive}
        self._awaited = {key: one for key, one in self._awaited.items() if key in alive}

    def annotate(self, container: Container) -> Container:
        """Return the container with its current socket state."""
        key = _process_key(container)
        now = asyncio.get_running_loop().time()
        since = self._first_seen.get(key)
        if since is None:
            return container
        hidden = key in self._hidden_at and now >= self._hidden_at[key]
        sockets = SocketState(self._open_ports.get(key, frozenset()), now - since, hidden)
        return replace(container, sockets=sockets)

    def set_awaited(self, waits: Iterable[AwaitPorts]) -> None:
        """Replace the set of awaited ports."""
        now = asyncio.get_running_loop().time()
        self._awaited = {(wait.container_id, wait.pid): wait for wait in waits}
        self._deadlines = {key: now + one.timeout for key, one in self._awaited.items()}
        if self._awaited:
            self._has_work.set()

    async def run(self) -> None:
        """Poll whenever ports are awaited, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            await self._has_work.wait()
            if not self._awaited:
                self._has_work.clear()
                continue
            started = loop.time()
            awaited = dict(self._awaited)
            listening = await self._sockets.listening_ports(
                {pid: one.ports for (_, pid), one in awaited.items()}
            )
            now = loop.time()
            for key in sorted(awaited.keys() & self._awaited.keys()):
                self._record_poll(key, listening.get(key[1]), now)
            if self._awaited:
                await asyncio.sleep(max(POLL_INTERVAL, IDLE_FACTOR * (now - started)))

    def _record_poll(self, key: ProcessKey, ports: frozenset[int] | None, now: float) -> None:
        wait = self._awaited[key]
        if ports is not None:
            self._has_read = True
            self._hidden_at.pop(key, None)
            self._open_ports[key] = ports
            done = wait.ports <= ports if wait.needs_all else bool(wait.ports & ports)
        else:
            if key not in self._hidden_at:
                timeout = EXIT_TIMEOUT if wait.routed or self._has_read else UNREADABLE_TIMEOUT
                self._hidden_at[key] = now + timeout
                self._refresh()
            done = now >= self._hidden_at[key]
            if done:
                logger.warning("cannot inspect listening sockets, assuming ready: container=%s", key[0])
        if done or now >= self._deadlines[key]:
            del self._awaited[key]
            self._wake()


def _process_key(container: Container) -> ProcessKey:
    return container.id, container.pid
