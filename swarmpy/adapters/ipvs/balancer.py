"""ports.Balancer with IPVS. See diff.py for what a virtual address is there.

What belongs here: the order in which marks, services and tracked flows are changed. What does not: how.

IPVS works where a client's packets leave its namespace; nothing is masqueraded, and the virtual address is on
no link. What drains is not part of the fingerprint; it is removed when it is found idle.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from functools import cache
from typing import TypeVar
from weakref import WeakValueDictionary

from swarmpy.adapters.ipvs import diff, kernel
from swarmpy.adapters.ipvs.fwmark import Marks
from swarmpy.adapters.ipvs.fwmark_iptables import IptMarks
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarks
from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import apart, inside
from swarmpy.ports import FabricError, SandboxTable

T = TypeVar("T")
logger = logging.getLogger(__name__)


class IpvsBalancer:
    """Virtual addresses by IPVS, in the namespaces of those who use them."""

    name = "ipvs"

    def __init__(self, ways: tuple[type[Marks], ...] = (NftMarks, IptMarks)) -> None:
        self._ways = ways
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def probe(self) -> bool:
        """Whether the kernel can do it, tried in a namespace made for that. What is missing is in the log."""
        try:
            await asyncio.to_thread(apart, self._try)
        except FabricError as error:
            logger.warning("connections to services cannot be balanced with IPVS here: %s", error)
            return False
        return True

    def _try(self) -> None:
        kernel.load()
        kernel.set_up()
        self._way()
        numbers = {"192.0.2.1": 1, "2001:db8::1": 2}
        wanted = {"192.0.2.1": ("192.0.2.2",), "2001:db8::1": ("2001:db8::2",)}
        kernel.carry_out(diff.changes({}, wanted, numbers, ""))

    def _way(self) -> Marks:
        return _first_that_works(self._ways)

    async def observe(self, sandbox: str) -> str:
        """Fingerprint of what the kernel has."""
        return await self._in_turn(sandbox, self._seen, sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Make the sandbox as the table says. `before` is not needed: the kernel is read."""
        return await self._in_turn(sandbox, self._apply, sandbox, table)

    async def clear(self, sandbox: str) -> None:
        """Remove everything of ours from the sandbox."""
        if await asyncio.to_thread(os.path.exists, sandbox):
            await self._in_turn(sandbox, self._clear, sandbox)

    async def _in_turn(self, sandbox: str, work: Callable[..., T], *arguments: object) -> T:
        async with self._turns.setdefault(sandbox, asyncio.Lock()):
            return await asyncio.to_thread(inside, sandbox, work, *arguments)

    def _apply(self, sandbox: str, table: SandboxTable) -> str:
        way, wanted = self._way(), diff.backends_of(table)
        kernel.set_up()
        held = way.read(sandbox)
        known = diff.unflagged(held.numbers)
        services, numbers = _numbered(wanted, known, _swept(known))
        moved = _moved(services, known, wanted)
        staying, going = diff.parted(diff.changes(services, wanted, numbers, sandbox), numbers)
        # Servers are there before packets arrive, and stay until none arrives any more.
        kernel.carry_out(staying)
        try:
            way.write(sandbox, table, diff.flagged(numbers, wanted), held)
        finally:
            kernel.carry_out(going)
            if moved:
                conntrack.cut(lambda flow: flow.target in moved and flow.backend not in moved[flow.target])
        return diff.digest(way.label(table), wanted)

    def _seen(self, sandbox: str) -> str:
        held = self._way().read(sandbox)
        numbers = diff.unflagged(held.numbers)
        serving = diff.serving(_swept(numbers), numbers)
        if not held.label or serving is None or not kernel.is_set_up():
            return ""
        return diff.digest(held.label, serving)

    def _clear(self, sandbox: str) -> None:
        way = self._way()
        marks = _marks(diff.unflagged(way.read(sandbox).numbers))
        way.clear(sandbox)
        kernel.clear_ways()
        kernel.carry_out(diff.Step(diff.Verb.REMOVE_SERVICE, mark) for mark in kernel.services(marks))


@cache
def _first_that_works(ways: tuple[type[Marks], ...]) -> Marks:
    """The first way of marking that works here; refusals are not remembered."""
    refusals = []
    for make in ways:
        way = make()
        try:
            apart(way.probe)
        except FabricError as error:
            refusals.append(str(error).splitlines()[0])
            logger.warning("packets cannot be marked for IPVS by %s: %s", make.__name__, refusals[-1])
        else:
            return way
    raise FabricError("packets cannot be marked for IPVS: " + "; ".join(refusals))


def _swept(numbers: Mapping[str, int]) -> Mapping[int, diff.Service]:
    """Services, after those were removed that have drained."""
    live = _marks(numbers)
    services = kernel.services(live)
    return kernel.services(live) if kernel.carry_out(diff.drained(services, live)) else services


def _marks(numbers: Mapping[str, int]) -> list[int]:
    return [mark for vip, number in numbers.items() for mark in diff.marks_of(vip, number)]


def _numbered(
    wanted: Mapping[str, tuple[str, ...]], known: Mapping[str, int], services: Mapping[int, diff.Service]
) -> tuple[Mapping[int, diff.Service], dict[str, int]]:
    """The services, and the number of each virtual address. One that still drains has a number, too, and may
    be missing in the kernel's list: whether a number is free is asked for before it is given away."""
    while True:
        numbers = diff.numbered(wanted, known, services)
        hidden = kernel.single(mark for mark in _marks(numbers) if mark not in services)
        if not hidden:
            return services, numbers
        services = {**services, **hidden}


def _moved(
    services: Mapping[int, diff.Service], numbers: Mapping[str, int], wanted: Mapping[str, tuple[str, ...]]
) -> dict[str, tuple[str, ...]]:
    """Virtual addresses that are new, have lost backends or went, and where their flows may go."""
    found = {}
    for vip, backends in wanted.items():
        service = services.get(diff.marks_of(vip, numbers[vip])[1]) if vip in numbers else None
        if service is None or not service.servers.keys() <= set(backends):
            found[vip] = backends
    return found | {vip: () for vip in numbers if vip not in wanted}
