"""What became of the requests to each of HAProxy's servers.

HAProxy counts a server's requests when it sends them, and its responses when their headers arrive, so streams
and WebSockets are answered at once. The difference is the requests that ended without a response, and those
that still wait for one. Only the list of sessions tells them apart.
"""

import csv
import re
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from typing import NamedTuple

from swarmpy.model.streams.traffic import STATUS_CLASSES, PoolTraffic

_SESSION = re.compile(
    r"(0x[0-9a-f]+): .* be=(\S+:\S+) srv=(\S+\.\d+) .* epoch=(\S+) "
    r".* rq\[\S*an=([0-9a-f]+)h.* rp\[\S*an=([0-9a-f]+)h.* scb=\[(\d+),"
)
_NUMBER = re.compile(r"[0-9]{1,18}")
_QUEUED = "2"
"""SC_ST_QUE. A sticky request has its server already while it waits for a slot."""
_WAITS_FOR_HEADERS = 0x400000
"""AN_RES_WAIT_HTTP, the same in HAProxy 2.6 to 3.4."""


class ServerReading(NamedTuple):
    """A server's counters since it was added to a worker. `key` names the worker, backend and server."""

    key: str
    task_id: str
    enabled: bool
    answered: int
    errors: int
    unanswered: int
    """A lower bound, which can fall."""
    waiting: int
    broken: int = 0
    """The part of `unanswered` that the proxy or the task ended, and not the client."""
    streams: int = 0
    """The responses that are under way."""

    @property
    def pool(self) -> str:
        """The name of its backend."""
        return self.key.split("/")[1]


class ServerStats(NamedTuple):
    """A row of `show stat`. `broken` and `aborted` include exchanges that had a response already.

    With `max-requests`, `broken` lacks the failures to connect, since HAProxy counts queue timeouts as such.
    """

    enabled: bool
    sent: int
    answered: int
    errors: int
    retried: int
    broken: int
    aborted: int
    sessions: int


class Request(NamedTuple):
    """A request to BACKEND/SERVER. HAProxy reuses `session`, but each listing begins a new `epoch`."""

    server: str
    session: str
    epoch: str


class Waits:
    """Since when the readings have shown each pending request.

    HAProxy's `age` is no substitute: it is rounded, and in 2.6 includes the connection's idle time.
    """

    def __init__(self) -> None:
        self._since: dict[tuple[int, Request], float] = {}

    def update(self, now: float, worker: int, pending: Set[Request]) -> Counter[str]:
        """Take a reading, and return each server's requests that have waited for a second or more."""
        self._since = {(worker, one): self._since.get((worker, one), now) for one in pending}
        return Counter(one.server for (_, one), since in self._since.items() if now - since >= 1)


async def read_servers(
    worker: int, ask: Callable[[str], Awaitable[list[str]]], waits: Waits, pools: Set[str] | None = None
) -> list[ServerReading]:
    """Read the servers of `pools` (None for all) in the worker that `ask` talks to. Raises ProxyError."""
    names = ["-1"] if pools is None else sorted(pools)
    show = "; ".join(f"show stat {name} 4 -1" for name in names)
    first = last = parse_stats(await ask(show)) if show else {}
    requests = set[Request]()
    if any(row.sessions and row.sent > row.answered for row in first.values()):
        requests = parse_pending(await ask("show sess"))
        last = parse_stats(await ask(show))  # a request may have been answered in between
    pending = Counter(one.server for one in requests)
    waiting = Counter[str]()
    if requests or pools is None:  # otherwise other pools may have some
        waiting = waits.update(time.monotonic(), worker, requests)
    readings = []
    for name, row in last.items():
        missing = first.get(name, row).sent - row.answered - row.retried - pending[name]
        unanswered = max(row.broken, min(missing, row.broken + row.aborted))
        task_id = name.rpartition("/")[2].rpartition(".")[0]
        key = f"{worker}/{name}"
        reading = ServerReading(
            key, task_id, row.enabled, row.answered, row.errors, unanswered, waiting[name]
        )
        readings.append(reading._replace(broken=row.broken, streams=max(row.sessions - pending[name], 0)))
    return readings


def parse_stats(lines: Sequence[str]) -> dict[str, ServerStats]:
    """Parse `show stat` into the tasks' servers, by BACKEND/SERVER."""
    stats = {}
    for row in csv.DictReader(lines, quoting=csv.QUOTE_NONE):
        name = f"{row.get('# pxname')}/{row.get('svname')}"
        if not re.fullmatch(r"\S+:\S+/\S+\.\d+", name):
            continue
        stats[name] = ServerStats(
            enabled=not (row.get("status") or "").startswith("MAINT") and row.get("weight") != "0",
            sent=_sum(row, "stot"),
            answered=_sum(row, "hrsp_other", *(f"hrsp_{status}" for status in STATUS_CLASSES)),
            errors=_sum(row, "hrsp_5xx"),
            retried=_sum(row, "wretr", "wredis"),
            broken=_sum(row, "eresp") if row.get("slim") else _sum(row, "econ", "eresp"),
            aborted=_sum(row, "cli_abrt"),
            sessions=_sum(row, "scur"),
        )
    return stats


def parse_pools(lines: Sequence[str]) -> dict[str, PoolTraffic]:
    """Parse the backends' rows of `show stat` into the routes' pools, without their tasks."""
    return {
        name: PoolTraffic({}, _sum(row, "stot"), is_vacant=row.get("act") == "0", refused=_sum(row, "econ"))
        for row in _rows(lines, "# pxname", "stot", "act", "econ")
        if ":" in (name := row.get("# pxname") or "")
    }


def is_idle(lines: Sequence[str]) -> bool:
    """Return whether the backends' rows of `show stat` have no request in progress."""
    return not any(_sum(row, "scur") for row in _rows(lines, "scur"))


def _rows(lines: Sequence[str], *columns: str) -> Iterator[dict[str, str]]:
    """Yield some columns of `show stat`. It has about 200, and an idle node reads it every few seconds."""
    header = lines[0].split(",") if lines else []
    wanted = {column: header.index(column) for column in columns if column in header}
    end = max(wanted.values(), default=0) + 1
    for line in lines[1:]:
        cells = line.split(",", end)
        yield {column: cells[index] for column, index in wanted.items() if index < len(cells)}


def _sum(row: dict[str, str], *columns: str) -> int:
    values = (row.get(column) or "" for column in columns)
    return sum(int(value) for value in values if _NUMBER.fullmatch(value))


def parse_pending(lines: Sequence[str]) -> set[Request]:
    """Parse `show sess` into the requests that tasks have been given, and that lack response headers."""
    pending = set()
    for match in filter(None, map(_SESSION.match, lines)):
        session, backend, server, epoch, request, response, state = match.groups()
        is_connecting = int(request, 16) and not int(response, 16) and state != _QUEUED
        if is_connecting or int(response, 16) & _WAITS_FOR_HEADERS:
            pending.add(Request(f"{backend}/{server}", session, epoch))
    return pending
