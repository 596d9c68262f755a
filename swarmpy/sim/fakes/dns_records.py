"""A DNS provider in memory, whose requests can be refused, lose their reply or take effect late."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress

from swarmpy.features.addresses.plan.dns_sets import TYPES, RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import AliasError, ConflictError, DnsError
from swarmpy.model.specs.dns_provider import DnsProvider


class SimDns:
    """Implements `Dns`. It lets a caller empty a set, so that a checker can notice."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.sets: dict[tuple[str, str], RecordSet] = {}
        """By name and type."""
        self.aliases: set[str] = set()
        self.failure_rate = 0.0
        self.latency = 0.0
        self.answer: Callable[[str], bool | None] = lambda _address: None
        """Plays the health path at an address."""
        self.on_change: Callable[[str, RecordSet, RecordSet], None] = lambda *_: None
        self._late: list[tuple[str, str, RecordSet, RecordSet]] = []

    async def read(self, provider: DnsProvider, name: str) -> RecordSets:
        """Return the name's sets. A change that timed out earlier takes effect just afterwards."""
        await self._travel()
        if name in self.aliases:
            raise AliasError
        sets = {kind: self.sets.get((name, kind), RecordSet()) for kind in TYPES}
        while self._late:
            with suppress(ConflictError):
                self._apply(*self._late.pop())
        await self._travel()
        return sets

    async def replace(
        self, provider: DnsProvider, name: str, kind: str, old: RecordSet, new: RecordSet
    ) -> None:
        """Change a set if it is still `old`."""
        await self._travel()
        if self._rng.random() < self.failure_rate:
            self._late.append((name, kind, old, new))
            raise DnsError("the request timed out")
        self._apply(name, kind, old, new)
        await self._travel()

    async def why_unpropagated(self, provider: DnsProvider, name: str) -> str:
        """Return "", since there is only one server."""
        return ""

    async def probe(self, address: str, http_port: int, https_port: int) -> bool | None:
        """Return what `answer` says."""
        return self.answer(address)

    def _apply(self, name: str, kind: str, old: RecordSet, new: RecordSet) -> None:
        if self.sets.get((name, kind), RecordSet()).addresses != old.addresses:
            raise ConflictError
        self.sets[name, kind] = new
        self.on_change(name, old, new)

    async def _travel(self) -> None:
        await asyncio.sleep(self._rng.uniform(0, self.latency))
        if self._rng.random() < self.failure_rate:
            raise DnsError("the connection was lost")
