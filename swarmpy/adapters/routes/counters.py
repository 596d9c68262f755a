"""Each service's request totals. A worker counts from 0, so its increases are added up in a file.

The totals therefore never fall while the directory exists, whether HAProxy or the daemon is restarted.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from swarmpy.model.routes import CANARY_SUFFIX
from swarmpy.model.streams.traffic import Counts, Versions

_WRAP = 1 << 32
"""The counters of a stick table have 32 bits."""


class _Stored(msgspec.Struct, frozen=True):
    services: dict[str, Versions] = {}
    worker: int = 0
    backends: dict[str, Counts] = {}
    """The last reading of that worker."""


class RequestTotals:
    """The totals in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._path, self._stored = directory / "counters", _Stored()
        with suppress(OSError, msgspec.DecodeError):
            self._stored = msgspec.msgpack.decode(self._path.read_bytes(), type=_Stored)

    @property
    def services(self) -> Mapping[str, Versions]:
        """The totals by service name."""
        return self._stored.services

    def record(self, worker: int, backends: dict[str, Counts]) -> None:
        """Add a worker's reading of all backends. Services that have none any more are forgotten."""
        stored = self._stored
        previous = stored.backends if worker == stored.worker else {}
        services: dict[str, Versions] = {}
        for backend, counts in backends.items():
            name = backend.rpartition(":")[0]
            services.setdefault(name, stored.services.get(name, Versions()))
            if counts != (earlier := previous.get(backend, Counts())):
                added = Counts.of(list(map(_increase, earlier.values, counts.values)))
                is_canary = backend.endswith(CANARY_SUFFIX)
                services[name] += Versions(canary=added) if is_canary else Versions(stable=added)
        self._stored = _Stored(services, worker, backends)
        if self._stored != stored:
            with suppress(OSError):  # the totals in memory are still right
                temporary = self._path.with_suffix(".new")
                temporary.write_bytes(msgspec.msgpack.encode(self._stored))
                temporary.replace(self._path)


def _increase(earlier: int, later: int) -> int:
    if later >= earlier:
        return later - earlier
    return later + _WRAP - earlier if _WRAP // 2 < earlier < _WRAP else later
