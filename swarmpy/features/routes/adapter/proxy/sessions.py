"""The requests in progress in HAProxy's workers, and the ending of streams that keep a task or a worker."""

import asyncio
import re
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import NamedTuple

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.backends import ENDLESS, UNBOUNDED
from swarmpy.model.routes import STREAM_GRACE, TRANSFER_STALL, ProxyConfig

_SESSION = re.compile(r"(0x[0-9a-f]+): .* be=(\S+:\S+) srv=(\S+\.\d+) ", re.ASCII)
_ROUTED = re.compile(r"(0x[0-9a-f]+): .* be=\S+:\S+ ", re.ASCII)
_REQUEST = re.compile(r"(0x[0-9a-f]+): .* fe=(?:routes|resume) ", re.ASCII)
_MARK = re.compile(r" +task=\S+ \(state=\S+ nice=(\d{1,4}) ", re.ASCII)
_TRANSACTION = re.compile(r" +txn=.*? req\.st=(\w+) rsp\.st=(\w+) req\.f=0x([0-9a-f]{1,8}) ", re.ASCII)
_RECEIVED = re.compile(r" +(?:re[qs]=.* total|sc[fb]=.* in)=(\d{1,18})", re.ASCII)
"""Newer versions count the bytes of each side's connector instead of each direction's channel."""
_IN_BODY = "MSG_DATA"
_HAS_LENGTH = 0x1
"""HTTP_MSGF_CNT_LEN."""
TRANSFER_INTERVAL = 2.0
"""Seconds between readings of the transfers' progress, which take a command for each session."""
MAX_OLD_WORKERS = 4
"""Workers from before a reload that may keep their streams. Each takes up to 20 MB."""
UNBOUNDED_GRACE = 600.0
"""Seconds for which a further worker may go on with a response without a length, which may be a download."""


class Session(NamedTuple):
    """A request that has been given to a task."""

    id: str
    server: runtime.ServerKey


@dataclass(slots=True)
class Details:
    """A session's mark, the bytes from both of its sides, and whether a body of known length is under way."""

    mark: int = 0
    received: int = 0
    is_transfer: bool = False


class _Progress(NamedTuple):
    received: int
    at: float


def parse_sessions(lines: Sequence[str]) -> list[Session]:
    """Parse `show sess`."""
    matches = filter(None, map(_SESSION.match, lines))
    return [Session(match[1], (match[2], match[3])) for match in matches]


def parse_routed(lines: Sequence[str]) -> list[str]:
    """Parse `show sess` into the IDs of the requests to routes, including those that wait for a task."""
    return [match[1] for match in map(_ROUTED.match, lines) if match]


def parse_requests(lines: Sequence[str]) -> list[str]:
    """Parse `show sess` into the IDs of all the clients' requests."""
    return [match[1] for match in map(_REQUEST.match, lines) if match]


def parse_details(lines: Sequence[str]) -> dict[str, Details]:
    """Parse the replies to `show sess ID`, by session. One that has ended meanwhile is left out."""
    found: dict[str, Details] = {}
    details = Details()
    for line in lines:
        if match := re.match(r"(0x[0-9a-f]+): ", line):
            details = found[match[1]] = Details()
        elif match := _MARK.match(line):
            details.mark = int(match[1])
        elif match := _TRANSACTION.match(line):
            request, response, flags = match.groups()
            is_upload = request == _IN_BODY and bool(int(flags, 16) & _HAS_LENGTH)
            details.is_transfer = is_upload or (response == _IN_BODY and not details.mark)
        elif match := _RECEIVED.match(line):
            details.received += int(match[1])
    return found


class Sessions:
    """Reads and ends sessions through the master's socket. Methods raise ProxyError."""

    def __init__(self, master: Path) -> None:
        self._master = master
        self._vacant_since: dict[str, float] = {}
        """By backend, since when its route has had no task."""
        self._transfers: dict[tuple[int, Session], _Progress] = {}
        """By worker and session, when its transfer last moved."""
        self._transfers_read_at = -inf
        self._surplus_since: dict[int, float] = {}
        self._idle_workers: set[int] = set()

    async def read(self, pid: int) -> list[Session]:
        """Return a worker's sessions."""
        return parse_sessions(await runtime.ask_worker(self._master, pid, ["show sess"]))

    async def _details(self, pid: int, sessions: Sequence[Session]) -> dict[Session, Details]:
        commands = [f"show sess {one.id}" for one in sessions]
        found = parse_details(await runtime.ask_worker(self._master, pid, commands))
        return {one: found[one.id] for one in sessions if one.id in found}

    async def busy_pools(self, pid: int, pools: Set[str]) -> set[str]:
        """Return those of `pools` in which a worker has a request that is no endless stream."""
        details = await self._details(pid, [one for one in await self.read(pid) if one.server[0] in pools])
        return {session.server[0] for session, one in details.items() if one.mark != ENDLESS}

    async def transferring_servers(
        self, retired: Mapping[int, set[runtime.ServerKey]]
    ) -> set[runtime.ServerKey]:
        """Return the unwanted servers with a transfer that makes progress.

        A complete upload counts like one that has stalled, which gives its task time to answer.
        """
        now = asyncio.get_running_loop().time()
        if now >= self._transfers_read_at + TRANSFER_INTERVAL:
            transfers = {}
            for pid, servers in retired.items():
                sessions = [one for one in await self.read(pid) if one.server in servers] if servers else []
                for session, details in (await self._details(pid, sessions)).items():
                    last = self._transfers.get((pid, session))
                    if details.is_transfer and (last is None or last.received != details.received):
                        last = _Progress(details.received, now)
                    if last is not None:
                        transfers[pid, session] = last
            self._transfers = transfers
            self._transfers_read_at = now
        return {one.server for (_, one), last in self._transfers.items() if now < last.at + TRANSFER_STALL}

    async def end_all(self, pid: int) -> None:
        """End a worker's requests to routes, without an answer."""
        routed = parse_routed(await runtime.ask_worker(self._master, pid, ["show sess"]))
        await runtime.ask_worker(self._master, pid, [f"shutdown session {one}" for one in routed])

    async def retire_workers(self, old: Sequence[int]) -> list[int]:
        """End the streams of all but the latest of these workers, which are ordered from new to old.

        Returns those that had no request at this call or the last, and so stay only for idle connections.
        """
        now = asyncio.get_running_loop().time()
        self._surplus_since = {pid: self._surplus_since.get(pid, now) for pid in old[MAX_OLD_WORKERS:]}
        idle = set()
        for pid, since in self._surplus_since.items():
            marks = (ENDLESS, UNBOUNDED) if now >= since + UNBOUNDED_GRACE else (ENDLESS,)
            requests = parse_requests(await runtime.ask_worker(self._master, pid, ["show sess"]))
            if not requests:
                idle.add(pid)
            for start in range(0, len(requests), runtime.COMMANDS_PER_LINE):
                shown = [f"show sess {one}" for one in requests[start : start + runtime.COMMANDS_PER_LINE]]
                details = parse_details(await runtime.ask_worker(self._master, pid, shown))
                ended = [f"shutdown session {key}" for key, one in details.items() if one.mark in marks]
                await runtime.ask_worker(self._master, pid, ended)
        finished = idle & self._idle_workers
        self._idle_workers = idle
        return sorted(finished)

    async def end_streams(self, config: ProxyConfig, retired: Mapping[int, set[runtime.ServerKey]]) -> None:
        """End the streams of routes without a task. `retired` has each worker's unwanted servers."""
        now = asyncio.get_running_loop().time()
        without_stable = [one.pools for one in config.backends if not one.servers]
        vacant = (pool for pools in without_stable if not any(pools.values()) for pool in pools)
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
        details = await self._details(pid, sessions)
        overdue = (session for session, one in details.items() if self._is_overdue(now, session, one.mark))
        await runtime.ask_worker(self._master, pid, [f"shutdown session {one.id}" for one in overdue])

    def _is_overdue(self, now: float, session: Session, mark: int) -> bool:
        waited = now - self._vacant_since[session.server[0]]
        return mark == ENDLESS or (mark == UNBOUNDED and waited >= STREAM_GRACE)
