"""Tracking of container processes, for facts that the Engine cannot supply.

Detects containers that exit during an Engine outage, containers that cannot have been stopped by a reboot,
and containers that a previous run of the daemon may still be starting.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable

from msgspec.structs import replace

from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets

OUTAGE_TIMEOUT = 15.0
"""Seconds of Engine outage before exits are inferred from PIDs. After a quick restart, the Engine reports the
real exit status.
"""
FINITE_OUTAGE_TIMEOUT = 180.0
"""Like `OUTAGE_TIMEOUT`, for finite tasks. It is long enough for an Engine upgrade, because a finite task
whose exit status is lost would repeat its finished work.
"""
ADOPTED_START_DELAY = 1.0
"""Seconds before starting a container created by a previous run of the daemon. That run may have requested
the start already, and a container that had exited by then would run twice.
"""
DRIVER_RETRY_TIMEOUT = 30.0
"""Seconds for which the Engine retries its network driver, which is this daemon."""
DRIVER_FIRST_RETRY = 1.0
"""Seconds before the Engine's first retry of its network driver. The delays double, so the next retry comes
at most this long plus the age of the start from now.
"""
CREATED_TTL = 300.0
"""Seconds after which a container that this process created, but that is not listed, is forgotten."""


class ExitTracker:
    """Tracks the containers that this process has created or seen running."""

    def __init__(
        self,
        sockets: Sockets,
        refresh: Callable[[], None],
        start_age: Callable[[str], float],
        awaits_restart: Callable[[Container], bool] = lambda _container: False,
    ) -> None:
        """`refresh` requests a listing. `start_age` returns the seconds since a task's start began, or 0.

        `awaits_restart` returns whether a task has taken an exited container over, and has yet to start it.
        """
        self._awaits_restart = awaits_restart
        self._sockets = sockets
        self._refresh = refresh
        self._start_age = start_age
        self._created: dict[str, float] = {}
        """By ID, when this process created a container. A listing that began earlier omits that container."""
        self._start_not_before: dict[str, float] = {}
        """Earliest start time of each unstarted container that another process created."""
        self._seen_alive: frozenset[str] = frozenset()
        self._processes: dict[int, str] = {}
        """Task IDs by container PID, for the PIDs that are visible to this process."""
        self._outage_since: float | None = None

    async def update(self, containers: Iterable[Container]) -> tuple[Container, ...]:
        """Record a container listing and return it annotated.

        `started_at` is cleared on exited containers that this process has seen running: no reboot stopped
        them, however the clock has changed since.
        """
        containers = tuple(map(self._mark_starting, containers))
        self._outage_since = None
        listed = {container.id for container in containers}
        cutoff = asyncio.get_running_loop().time() - CREATED_TTL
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
            replace(one, started_at=0) if one.id in self._seen_alive and not one.alive else one
            for one in containers
        )

    def record_created(self, container_id: str) -> None:
        """Record that this process created the container, or took it over."""
        self._created[container_id] = asyncio.get_running_loop().time()

    def _mark_starting(self, one: Container) -> Container:
        """Return the container with `maybe_starting` set while another process may be starting it."""
        if one.id in self._created or not (one.state == "created" or self._awaits_restart(one)):
            self._start_not_before.pop(one.id, None)
            return one
        loop = asyncio.get_running_loop()
        if one.id not in self._start_not_before:
            age = self._start_age(one.task_id)
            next_retry = age + DRIVER_FIRST_RETRY if 0 < age < DRIVER_RETRY_TIMEOUT else 0.0
            delay = next_retry + ADOPTED_START_DELAY
            self._start_not_before[one.id] = loop.time() + delay
            loop.call_later(delay, self._refresh)
        return replace(one, maybe_starting=loop.time() < self._start_not_before[one.id])

    async def exited_tasks(self, finite: Collection[str]) -> tuple[str, ...]:
        """Return the tasks whose process has exited, once the Engine outage has lasted long enough.

        The wait is longer for tasks in `finite`, whose exit status matters.
        """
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
