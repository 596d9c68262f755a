"""The requests in progress in HAProxy's workers, and the ending of those that nothing should wait for."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from swarmpy.adapters.routes import runtime
from swarmpy.adapters.routes.backends import ENDLESS, UNBOUNDED
from swarmpy.model.routes import STREAM_GRACE, ProxyConfig

_SESSION = re.compile(r"(0x[0-9a-f]+): .* be=(\S+:\S+) srv=(\S+\.\d+) .* scb=\[(\d+),", re.ASCII)
_ESTABLISHED = "8"
"""SC_ST_EST."""


class Session(NamedTuple):
    """A request that has been given to a task. `is_sent` is false until the connection is open."""

    id: str
    server: runtime.ServerKey
    is_sent: bool

    @property
    def task_id(self) -> str:
        """The ID of the server's task."""
        return self.server[1].rpartition(".")[0]


def parse_sessions(lines: Sequence[str]) -> list[Session]:
    """Parse `show sess`."""
    matches = filter(None, map(_SESSION.match, lines))
    return [Session(match[1], (match[2], match[3]), match[4] == _ESTABLISHED) for match in matches]


def parse_marks(lines: Sequence[str]) -> dict[str, int]:
    """Parse the replies to `show sess ID` into each session's mark."""
    marks: dict[str, int] = {}
    session = ""
    for line in lines:
        if match := re.match(r"(0x[0-9a-f]+): ", line):
            session = match[1]
        elif match := re.match(r" +task=\S+ \(state=\S+ nice=(\d{1,4}) ", line, re.ASCII):
            marks[session] = int(match[1])
    return marks


class Sessions:
    """Reads and ends sessions through the master's socket. Methods raise ProxyError."""

    def __init__(self, master: Path) -> None:
        self._master = master
        self._lost = frozenset[str]()
        self._vacant_since: dict[str, float] = {}
        """By backend, since when its route has had no task."""

    async def read(self, pid: int) -> list[Session]:
        """Return a worker's sessions."""
        return parse_sessions(await runtime.ask_worker(self._master, pid, ["show sess"]))

    async def end_stale(self, config: ProxyConfig, retired: Mapping[int, set[runtime.ServerKey]]) -> None:
        """End the requests to lost tasks, and the streams that keep a route from getting its next task.

        `retired` has every worker, with its servers that are no longer wanted. A lost task that is still
        wanted may answer after all, so only the requests that it had when it was lost are ended. A request
        that has not been sent is left to be retried.
        """
        now = asyncio.get_running_loop().time()
        vacant = (pool for one in config.backends if not any(one.pools.values()) for pool in one.pools)
        self._vacant_since = {pool: self._vacant_since.get(pool, now) for pool in vacant}
        just_lost = config.lost - self._lost
        for pid, servers in retired.items():
            lost = just_lost | (config.lost & {name.rpartition(".")[0] for _, name in servers})
            if lost or any(pool in self._vacant_since for pool, _ in servers):
                sent = [one for one in await self.read(pid) if one.is_sent]
                await self._end(pid, [one for one in sent if one.task_id in lost])
                await self._end_streams(
                    now, pid, [one for one in sent if one.server[0] in self._vacant_since]
                )
        self._lost = config.lost

    async def _end_streams(self, now: float, pid: int, sessions: Sequence[Session]) -> None:
        for start in range(0, len(sessions), runtime.COMMANDS_PER_LINE):
            batch = sessions[start : start + runtime.COMMANDS_PER_LINE]
            commands = [f"show sess {one.id}" for one in batch]
            marks = parse_marks(await runtime.ask_worker(self._master, pid, commands))
            await self._end(pid, [one for one in batch if self._is_overdue(now, one, marks.get(one.id, 0))])

    def _is_overdue(self, now: float, session: Session, mark: int) -> bool:
        waited = now - self._vacant_since[session.server[0]]
        return mark == ENDLESS or (mark == UNBOUNDED and waited >= STREAM_GRACE)

    async def _end(self, pid: int, sessions: Sequence[Session]) -> None:
        await runtime.ask_worker(self._master, pid, [f"shutdown session {one.id}" for one in sessions])
