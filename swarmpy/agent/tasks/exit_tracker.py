"""Whom this process saw alive, and what that tells where the Engine does not.

What belongs here: containers that end while the Engine is away, those that cannot have ended with their
machine, and those that an earlier life of the daemon may be starting. What does not: what follows for their
tasks (plan/agent/tasks/reconcile).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable

from msgspec.structs import replace

from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets

OUTAGE_TIMEOUT = 15.0
"""Seconds for which the Engine may be away before its containers are judged without it: one that is only
restarted says itself how they ended."""
FINITE_OUTAGE_TIMEOUT = 180.0
"""The same for those that may have done their work, which would be done again: an upgrade takes longer."""
ADOPTED_START_DELAY = 1.0
"""Seconds for which a container that an earlier life of the daemon made is not started: that life may have
asked for it, and one that has ended by then would run once more..."""
DRIVER_RETRY_TIMEOUT = 30.0
"""...and if it had surely begun the start, for as long as that is ago, up to this: so long an Engine asks for
its network driver, which is the daemon, after pauses that double each time."""
CREATED_TTL = 300.0
"""Seconds after which a container that this process made, and that is nowhere to be seen, is gone."""


class ExitTracker:
    """See the file's charter."""

    def __init__(
        self, sockets: Sockets, refresh: Callable[[], None], start_age: Callable[[str], float]
    ) -> None:
        """`look`: ask the Engine again; `asked`: seconds since a task's start was begun, 0 for never."""
        self._sockets, self._refresh, self._start_age = sockets, refresh, start_age
        self._created: dict[str, float] = {}
        """Containers that this process made, and when: a look that began before does not show them."""
        self._start_not_before: dict[str, float] = {}
        """Containers that others made and nobody started yet, and until when others may do it."""
        self._seen_alive: frozenset[str] = frozenset()
        self._processes: dict[int, str] = {}
        """Tasks by their containers' processes, where this node can see those at all."""
        self._outage_since: float | None = None

    async def update(self, containers: Iterable[Container]) -> tuple[Container, ...]:
        """The Engine told of its containers. Whom this process saw alive did not go down with the machine,
        whatever the clock was set to since: when they started is left out."""
        containers, self._outage_since = tuple(map(self._mark_starting, containers)), None
        listed, cutoff = (
            {container.id for container in containers},
            asyncio.get_running_loop().time() - CREATED_TTL,
        )
        self._created = {key: at for key, at in self._created.items() if key in listed or at > cutoff}
        self._start_not_before = {key: at for key, at in self._start_not_before.items() if key in listed}
        self._seen_alive = frozenset(
            container.id for container in containers if container.alive or container.id in self._seen_alive
        )
        running = {
            container.pid: container.task_id for container in containers if container.alive and container.pid
        }
        visible = {pid for pid, task_id in self._processes.items() if running.get(pid) == task_id}
        visible |= await self._live_pids(running.keys() - visible)
        self._processes = {pid: running[pid] for pid in sorted(visible)}
        return tuple(
            replace(container, started_at=0) if container.id in self._seen_alive else container
            for container in containers
        )

    def record_created(self, container_id: str) -> None:
        """This process made the container."""
        self._created[container_id] = asyncio.get_running_loop().time()

    def _mark_starting(self, one: Container) -> Container:
        """The container, marked for a moment if somebody else may have asked for its start."""
        if one.state != "created" or one.id in self._created:
            self._start_not_before.pop(one.id, None)
            return one
        loop = asyncio.get_running_loop()
        if one.id not in self._start_not_before:
            age = self._start_age(one.task_id)
            delay = ADOPTED_START_DELAY + (age if 0 < age < DRIVER_RETRY_TIMEOUT else 0.0)
            self._start_not_before[one.id] = loop.time() + delay
            loop.call_later(delay, self._refresh)
        return replace(one, maybe_starting=loop.time() < self._start_not_before[one.id])

    async def exited_tasks(self, finite: Collection[str]) -> tuple[str, ...]:
        """The Engine is away: tasks whose containers have ended, once it has been so for long; for longer
        where they are `finite`, so that it matters how."""
        now = asyncio.get_running_loop().time()
        self._outage_since = now if self._outage_since is None else self._outage_since
        if now - self._outage_since < OUTAGE_TIMEOUT:
            return ()
        long_outage = now - self._outage_since >= FINITE_OUTAGE_TIMEOUT
        pids = {pid for pid, task_id in self._processes.items() if long_outage or task_id not in finite}
        exited = pids - await self._live_pids(pids)
        return tuple(self._processes.pop(pid) for pid in sorted(exited))

    async def _live_pids(self, processes: Iterable[int]) -> set[int]:
        query = dict.fromkeys(processes, frozenset[int]())
        return set(await self._sockets.listening_ports(query)) if query else set()
