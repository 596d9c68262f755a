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

OUTAGE = 15.0
"""Seconds for which the Engine may be away before its containers are judged without it: one that is only
restarted says itself how they ended."""
UPGRADE = 180.0
"""The same for those that may have done their work, which would be done again: an upgrade takes longer."""
HESITATION = 1.0
"""Seconds for which a container that an earlier life of the daemon made is not started: that life may have
asked for it, and one that has ended by then would run once more..."""
GIVES_UP = 30.0
"""...and if it had surely begun the start, for as long as that is ago, up to this: so long an Engine asks for
its network driver, which is the daemon, after pauses that double each time."""
FORGOTTEN = 300.0
"""Seconds after which a container that this process made, and that is nowhere to be seen, is gone."""


class Lives:
    """See the file's charter."""

    def __init__(self, sockets: Sockets, look: Callable[[], None], asked: Callable[[str], float]) -> None:
        """`look`: ask the Engine again; `asked`: seconds since a task's start was begun, 0 for never."""
        self._sockets, self._look, self._asked = sockets, look, asked
        self._made: dict[str, float] = {}
        """Containers that this process made, and when: a look that began before does not show them."""
        self._found: dict[str, float] = {}
        """Containers that others made and nobody started yet, and until when others may do it."""
        self._lived: frozenset[str] = frozenset()
        self._processes: dict[int, str] = {}
        """Tasks by their containers' processes, where this node can see those at all."""
        self._away: float | None = None

    async def observed(self, found: Iterable[Container]) -> tuple[Container, ...]:
        """The Engine told of its containers. Whom this process saw alive did not go down with the machine,
        whatever the clock was set to since: when they started is left out."""
        found, self._away = tuple(map(self._doubted, found)), None
        there, recent = {one.id for one in found}, asyncio.get_running_loop().time() - FORGOTTEN
        self._made = {key: at for key, at in self._made.items() if key in there or at > recent}
        self._found = {key: at for key, at in self._found.items() if key in there}
        self._lived = frozenset(one.id for one in found if one.alive or one.id in self._lived)
        running = {one.pid: one.task_id for one in found if one.alive and one.pid}
        known = {pid for pid, task_id in self._processes.items() if running.get(pid) == task_id}
        known |= await self._there(running.keys() - known)
        self._processes = {pid: running[pid] for pid in sorted(known)}
        return tuple(replace(one, started_at=0) if one.id in self._lived else one for one in found)

    def made(self, container_id: str) -> None:
        """This process made the container."""
        self._made[container_id] = asyncio.get_running_loop().time()

    def _doubted(self, one: Container) -> Container:
        """The container, marked for a moment if somebody else may have asked for its start."""
        if one.state != "created" or one.id in self._made:
            self._found.pop(one.id, None)
            return one
        loop = asyncio.get_running_loop()
        if one.id not in self._found:
            ago = self._asked(one.task_id)
            patience = HESITATION + (ago if 0 < ago < GIVES_UP else 0.0)
            self._found[one.id] = loop.time() + patience
            loop.call_later(patience, self._look)
        return replace(one, starting=loop.time() < self._found[one.id])

    async def ended(self, finite: Collection[str]) -> tuple[str, ...]:
        """The Engine is away: tasks whose containers have ended, once it has been so for long; for longer
        where they are `finite`, so that it matters how."""
        now = asyncio.get_running_loop().time()
        self._away = now if self._away is None else self._away
        if now - self._away < OUTAGE:
            return ()
        late = now - self._away >= UPGRADE
        asked = {pid for pid, task_id in self._processes.items() if late or task_id not in finite}
        gone = asked - await self._there(asked)
        return tuple(self._processes.pop(pid) for pid in sorted(gone))

    async def _there(self, processes: Iterable[int]) -> set[int]:
        asked = dict.fromkeys(processes, frozenset[int]())
        return set(await self._sockets.listening(asked)) if asked else set()
