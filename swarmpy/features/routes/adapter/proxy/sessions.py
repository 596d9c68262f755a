"""The requests in progress in HAProxy's workers, and the ending of streams that would lengthen a gap."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.backends import ENDLESS, UNBOUNDED
from swarmpy.model.routes import STREAM_GRACE, ProxyConfig

_SESSION = re.compile(r"(0x[0-9a-f]+): .* be=(\S+:\S+) srv=(\S+\.\d+) ", re.ASCII)
_ROUTED = re.compile(r"(0x[0-9a-f]+): .* be=\S+:\S+ ", re.ASCII)


class Session(NamedTuple):
    """A request that has been given to a task."""

    id: str
    server: runtime.ServerKey


def parse_sessions(lines: Sequence[str]) -> list[Session]:
    """Parse `show sess`."""
    matches = filter(None, map(_SESSION.match, lines))
    return [Session(match[1], (match[2], match[3])) for match in matches]


def parse_routed(lines: Sequence[str]) -> list[str]:
    """Parse `show sess` into the IDs of the requests to routes, including those that wait for a task."""
    return [match[1] for match in map(_ROUTED.match, lines) if match]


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
        self._vacant_since: dict[str, float] = {}
        """By backend, since when its route has had no task."""

    async def read(self, pid: int) -> list[Session]:
        """Return a worker's sessions."""
        return parse_sessions(await runtime.ask_worker(self._master, pid, ["show sess"]))

    async def end_all(self, pid: int) -> None:
        """End a worker's requests to routes, without an answer."""
        routed = parse_routed(await runtime.ask_worker(self._master, pid, ["show sess"]))
        await runtime.ask_worker(self._master, pid, [f"shutdown session {one}" for one in routed])

    async def end_streams(self, config: ProxyConfig, retired: Mapping[int, set[runtime.ServerKey]]) -> None:
        """End the streams of routes without a task. `retired` has each worker's unwanted servers."""
        now = asyncio.get_running_loop().time()
        vacant = (pool for one in config.backends if not any(one.pools.values()) for pool in one.pools)
        self._vacant_since = {pool: self._vacant_since.get(pool, now) for pool in vacant}
        for pid, servers in retired.items():
            if any(pool in self._vacant_since for pool, _ in servers):
                sessions = [one for one in await self.read(pid) if one.server[0] in self._vacant_since]
                for start in range(0, len(sessions), runtime.COMMANDS_PER_LINE):
                    await self._end_overdue(now, pid, sessions[start : start + runtime.COMMANDS_PER_LINE])

    async def _end_overdue(self, now: float, pid: int, sessions: Sequence[Session]) -> None:
        """Shut down those of a worker's sessions that are overdue.

        HAProxy reuses a session's ID, so one is ended right after it has been looked at.
        """
        commands = [f"show sess {one.id}" for one in sessions]
        marks = parse_marks(await runtime.ask_worker(self._master, pid, commands))
        overdue = (one for one in sessions if self._is_overdue(now, one, marks.get(one.id, 0)))
        await runtime.ask_worker(self._master, pid, [f"shutdown session {one.id}" for one in overdue])

    def _is_overdue(self, now: float, session: Session, mark: int) -> bool:
        waited = now - self._vacant_since[session.server[0]]
        return mark == ENDLESS or (mark == UNBOUNDED and waited >= STREAM_GRACE)
