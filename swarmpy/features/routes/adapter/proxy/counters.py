"""The totals of each service and task. A worker counts from 0, so its increases are added up in a file.

The totals therefore never fall while the directory exists, whether HAProxy or the daemon is restarted.
"""

from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from swarmpy.features.routes.adapter.proxy.servers import ServerReading
from swarmpy.model import decoding
from swarmpy.model.routes import CANARY_SUFFIX
from swarmpy.model.streams.traffic import Counts, Outcomes, Versions

_WRAP = 1 << 32
"""The counters of a stick table have 32 bits."""
KEPT_TASKS = 256
"""The number of tasks whose totals are kept after they have left the proxy."""


class _Stored(msgspec.Struct, frozen=True):
    services: dict[str, Versions] = {}
    worker: int = 0
    backends: dict[str, Counts] = {}
    gave_up: dict[str, int] = {}
    """These two are the last reading of that worker."""
    tasks: dict[str, Outcomes] = {}
    """In the order in which they were last seen."""
    servers: dict[str, Outcomes] = {}
    """The last reading of each server, by its key."""


class RequestTotals:
    """The totals in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "counters"
        self._stored = _Stored()
        self._awaited: dict[str, ServerReading] = {}
        """By key, the last readings that had waiting requests."""
        with suppress(OSError, msgspec.DecodeError):
            self._stored = decoding.from_msgpack(self._path.read_bytes(), _Stored)

    @property
    def services(self) -> Mapping[str, Versions]:
        """The totals by service name."""
        return self._stored.services

    @property
    def tasks(self) -> Mapping[str, Outcomes]:
        """The totals by task ID."""
        return self._stored.tasks

    @property
    def servers(self) -> Mapping[str, Outcomes]:
        """The totals of the last reading's servers, by key."""
        return self._stored.servers

    @property
    def has_waiting(self) -> bool:
        """Whether requests were waiting at the last reading of the servers."""
        return bool(self._awaited)

    def record(self, worker: int, backends: dict[str, Counts], gave_up: dict[str, int]) -> None:
        """Add a worker's reading of all backends, with their held requests whose clients gave up.

        Services that have no backend any more are forgotten.
        """
        stored = self._stored
        previous = stored if worker == stored.worker else _Stored()
        services: dict[str, Versions] = {}
        for backend, counts in backends.items():
            name = backend.rpartition(":")[0]
            services.setdefault(name, stored.services.get(name, Versions()))
            if counts != (earlier := previous.backends.get(backend, Counts())):
                added = Counts.of(list(map(_increase, earlier.values, counts.values, strict=False)))
                is_canary = backend.endswith(CANARY_SUFFIX)
                services[name] += Versions(canary=added) if is_canary else Versions(stable=added)
            if left := _increase(previous.gave_up.get(backend, 0), gave_up.get(backend, 0)):
                services[name] += Versions(abandoned=left)
        self._store(replace(stored, services=services, worker=worker, backends=backends, gave_up=gave_up))

    def record_servers(self, readings: Sequence[ServerReading], pools: Set[str] | None = None) -> None:
        """Add a reading of the servers of `pools` (None for all).

        What happens to a removed task's last requests is not its doing.
        """
        tasks = dict(self._stored.tasks)
        servers: dict[str, Outcomes] = {}
        awaited: dict[str, ServerReading] = {}
        if pools is not None:
            servers = {
                key: one for key, one in self._stored.servers.items() if key.split("/")[1] not in pools
            }
            awaited = {key: one for key, one in self._awaited.items() if one.pool not in pools}
        for reading in readings:
            earlier = self._stored.servers.get(reading.key, Outcomes())
            if reading.answered < earlier.requests - earlier.unanswered:  # it was deleted and added again
                earlier = Outcomes()
            unanswered = max(reading.unanswered, earlier.unanswered)
            servers[reading.key] = Outcomes(reading.answered + unanswered, reading.errors, unanswered)
            added = servers[reading.key].since(earlier) if reading.enabled else Outcomes()
            tasks[reading.task_id] = tasks.pop(reading.task_id, Outcomes()) + added
        if pools is None:  # only then do all present tasks come last
            tasks = dict(list(tasks.items())[-len(servers) - KEPT_TASKS :])
        services = self._with_abandoned(readings)
        self._awaited = awaited | {reading.key: reading for reading in readings if reading.waiting}
        self._store(replace(self._stored, services=services, tasks=tasks, servers=servers))

    def _with_abandoned(self, readings: Sequence[ServerReading]) -> dict[str, Versions]:
        """Return the services' totals, plus the requests that were waiting and whose clients have left."""
        services = dict(self._stored.services)
        for reading in readings:
            if earlier := self._awaited.get(reading.key):
                ended = reading.unanswered - self._stored.servers[reading.key].unanswered
                left = min(earlier.waiting, ended - (reading.broken - earlier.broken))
                name = reading.pool.rpartition(":")[0]
                if left > 0:
                    services[name] = services.get(name, Versions()) + Versions(abandoned=left)
        return services

    def _store(self, stored: _Stored) -> None:
        previous = self._stored
        self._stored = stored
        if stored != previous:
            with suppress(OSError):  # the totals in memory are still right
                temporary = self._path.with_suffix(".new")
                temporary.write_bytes(msgspec.msgpack.encode(self._stored))
                temporary.replace(self._path)


def _increase(earlier: int, later: int) -> int:
    if later >= earlier:
        return later - earlier
    return later + _WRAP - earlier if _WRAP // 2 < earlier < _WRAP else later
