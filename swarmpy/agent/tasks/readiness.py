"""Looking at what containers listen on, for as long as a task waits for it.

What belongs here: how often is looked, what was seen of which process and since when, and when planning is
due again. What does not: for what is waited and how long (plan/agent/tasks/readiness), reading sockets
(ports.Sockets).

Level-triggered: each planning says anew what is awaited, and what it does not name is looked at no longer.
Nothing is kept over a restart: a container that listens is seen to at the first look, and one that does not
gets its whole bound again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from swarmpy.plan.agent.tasks.model import Container
from swarmpy.plan.agent.tasks.readiness import AwaitPorts, SocketState
from swarmpy.ports import Sockets

logger = logging.getLogger(__name__)

POLL_INTERVAL = 0.05
"""Seconds between two looks, while anything is awaited."""
IDLE_FACTOR = 4.0
"""How many times as long as a look took is rested after it at least: a node that starts a hundred containers
must not spend itself on looking."""
UNREADABLE_TIMEOUT = 1.0
"""Seconds for which a namespace that cannot be looked into is believed to be that of a container that just
ended, which the Engine will say. After that it is believed to be hidden from us."""

ProcessKey = tuple[str, int]
"""A container and its process: one that is started again is looked at anew."""


class ReadinessMonitor:
    """See the file's charter. `wake`: plan again; `look`: ask the Engine again first."""

    def __init__(self, sockets: Sockets, wake: Callable[[], None], refresh: Callable[[], None]) -> None:
        self._sockets, self._wake, self._refresh = sockets, wake, refresh
        self._first_seen: dict[ProcessKey, float] = {}
        """When each running process was first seen."""
        self._open_ports: dict[ProcessKey, frozenset[int]] = {}
        self._unreadable_since: dict[ProcessKey, float] = {}
        """Since when the namespace cannot be looked into."""
        self._awaited: dict[ProcessKey, AwaitPorts] = {}
        self._deadlines: dict[ProcessKey, float] = {}
        self._has_work = asyncio.Event()

    def update(self, containers: Iterable[Container]) -> None:
        """The Engine told of its containers: what is known of others is forgotten."""
        now = asyncio.get_running_loop().time()
        alive = {_process_key(container) for container in containers if container.alive}
        self._first_seen = {key: self._first_seen.get(key, now) for key in alive}
        self._open_ports = {key: ports for key, ports in self._open_ports.items() if key in alive}
        self._unreadable_since = {key: since for key, since in self._unreadable_since.items() if key in alive}
        self._awaited = {key: one for key, one in self._awaited.items() if key in alive}

    def annotate(self, container: Container) -> Container:
        """The container with what is known of its sockets by now."""
        key, now = _process_key(container), asyncio.get_running_loop().time()
        since = self._first_seen.get(key)
        if since is None:
            return container
        hidden = now - self._unreadable_since.get(key, now) >= UNREADABLE_TIMEOUT
        sockets = SocketState(self._open_ports.get(key, frozenset()), now - since, hidden)
        return replace(container, sockets=sockets)

    def set_awaited(self, waits: Iterable[AwaitPorts]) -> None:
        """This, and nothing else, is awaited from now on."""
        now = asyncio.get_running_loop().time()
        self._awaited = {(wait.container_id, wait.pid): wait for wait in waits}
        self._deadlines = {key: now + one.timeout for key, one in self._awaited.items()}
        if self._awaited:
            self._has_work.set()

    async def run(self) -> None:
        """Look until cancelled, whenever anything is awaited."""
        loop = asyncio.get_running_loop()
        while True:
            await self._has_work.wait()
            if not self._awaited:
                self._has_work.clear()
                continue
            started, awaited = loop.time(), dict(self._awaited)
            listening = await self._sockets.listening_ports(
                {pid: one.ports for (_, pid), one in awaited.items()}
            )
            now = loop.time()
            for key in sorted(awaited.keys() & self._awaited.keys()):
                self._record_poll(key, listening.get(key[1]), now)
            if self._awaited:
                await asyncio.sleep(max(POLL_INTERVAL, IDLE_FACTOR * (now - started)))

    def _record_poll(self, key: ProcessKey, ports: frozenset[int] | None, now: float) -> None:
        if ports is not None:
            self._unreadable_since.pop(key, None)
            self._open_ports[key] = ports
            done = self._awaited[key].ports <= ports
        else:
            if key not in self._unreadable_since:
                self._unreadable_since[key] = now
                self._refresh()
            done = now - self._unreadable_since[key] >= UNREADABLE_TIMEOUT
            if done:
                logger.warning(
                    "the sockets of container %s cannot be looked at: it is taken to listen", key[0]
                )
        if done or now >= self._deadlines[key]:
            del self._awaited[key]
            self._wake()


def _process_key(container: Container) -> ProcessKey:
    return container.id, container.pid
