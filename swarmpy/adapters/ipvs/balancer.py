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
from swarmpy.adapters.ipvs.fwmark import PacketMarker
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.ports import NetworkError, SandboxTable

T = TypeVar("T")
logger = logging.getLogger(__name__)


class IpvsBalancer:
    """Virtual addresses by IPVS, in the namespaces of those who use them."""

    name = "ipvs"

    def __init__(self, marker_types: tuple[type[PacketMarker], ...] = (NftMarker, IptablesMarker)) -> None:
        self._marker_types = marker_types
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def probe(self) -> bool:
        """Whether the kernel can do it, tried in a namespace made for that. What is missing is in the log."""
        try:
            await asyncio.to_thread(run_in_new_netns, self._probe)
        except NetworkError as error:
            logger.warning("connections to services cannot be balanced with IPVS here: %s", error)
            return False
        return True

    def _probe(self) -> None:
        kernel.load_modules()
        kernel.configure()
        self._marker()
        numbers = {"192.0.2.1": 1, "2001:db8::1": 2}
        desired = {"192.0.2.1": ("192.0.2.2",), "2001:db8::1": ("2001:db8::2",)}
        kernel.execute(diff.plan_commands({}, desired, numbers, ""))

    def _marker(self) -> PacketMarker:
        return _select_marker(self._marker_types)

    async def observe(self, sandbox: str) -> str:
        """Fingerprint of what the kernel has."""
        return await self._run_locked(sandbox, self._observe, sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Make the sandbox as the table says. `before` is not needed: the kernel is read."""
        return await self._run_locked(sandbox, self._apply, sandbox, table)

    async def clear(self, sandbox: str) -> None:
        """Remove everything of ours from the sandbox."""
        if await asyncio.to_thread(os.path.exists, sandbox):
            await self._run_locked(sandbox, self._clear, sandbox)

    async def _run_locked(self, sandbox: str, func: Callable[..., T], *args: object) -> T:
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            return await asyncio.to_thread(run_in_netns, sandbox, func, *args)

    def _apply(self, sandbox: str, table: SandboxTable) -> str:
        marker, desired = self._marker(), diff.backends_of(table)
        kernel.configure()
        current = marker.read(sandbox)
        known = diff.without_flags(current.numbers)
        services, numbers = _allocate_numbers(desired, known, _remove_drained(known))
        changed = _changed_vips(services, known, desired)
        updates, removals = diff.partition_commands(
            diff.plan_commands(services, desired, numbers, sandbox), numbers
        )
        # Servers are there before packets arrive, and stay until none arrives any more.
        kernel.execute(updates)
        try:
            marker.write(sandbox, table, diff.with_flags(numbers, desired), current)
        finally:
            kernel.execute(removals)
            if changed:
                conntrack.delete_flows(
                    lambda flow: flow.target in changed and flow.backend not in changed[flow.target]
                )
        return diff.digest(marker.label(table), desired)

    def _observe(self, sandbox: str) -> str:
        current = self._marker().read(sandbox)
        numbers = diff.without_flags(current.numbers)
        active = diff.active_backends(_remove_drained(numbers), numbers)
        if not current.label or active is None or not kernel.is_configured():
            return ""
        return diff.digest(current.label, active)

    def _clear(self, sandbox: str) -> None:
        marker = self._marker()
        marks = _marks(diff.without_flags(marker.read(sandbox).numbers))
        marker.clear(sandbox)
        kernel.clear_routing()
        kernel.execute(
            diff.Command(diff.CommandType.REMOVE_SERVICE, mark) for mark in kernel.list_services(marks)
        )


@cache
def _select_marker(marker_types: tuple[type[PacketMarker], ...]) -> PacketMarker:
    """The first way of marking that works here; refusals are not remembered."""
    errors = []
    for marker_type in marker_types:
        marker = marker_type()
        try:
            run_in_new_netns(marker.probe)
        except NetworkError as error:
            errors.append(str(error).splitlines()[0])
            logger.warning("packets cannot be marked for IPVS by %s: %s", marker_type.__name__, errors[-1])
        else:
            return marker
    raise NetworkError("packets cannot be marked for IPVS: " + "; ".join(errors))


def _remove_drained(numbers: Mapping[str, int]) -> Mapping[int, diff.Service]:
    """Services, after those were removed that have drained."""
    live = _marks(numbers)
    services = kernel.list_services(live)
    return kernel.list_services(live) if kernel.execute(diff.remove_drained(services, live)) else services


def _marks(numbers: Mapping[str, int]) -> list[int]:
    return [mark for vip, number in numbers.items() for mark in diff.marks_of(vip, number)]


def _allocate_numbers(
    desired: Mapping[str, tuple[str, ...]], known: Mapping[str, int], services: Mapping[int, diff.Service]
) -> tuple[Mapping[int, diff.Service], dict[str, int]]:
    """The services, and the number of each virtual address. One that still drains has a number, too, and may
    be missing in the kernel's list: whether a number is free is asked for before it is given away."""
    while True:
        numbers = diff.assign_numbers(desired, known, services)
        unlisted = kernel.get_services(mark for mark in _marks(numbers) if mark not in services)
        if not unlisted:
            return services, numbers
        services = {**services, **unlisted}


def _changed_vips(
    services: Mapping[int, diff.Service], numbers: Mapping[str, int], desired: Mapping[str, tuple[str, ...]]
) -> dict[str, tuple[str, ...]]:
    """Virtual addresses that are new, have lost backends or went, and where their flows may go."""
    found = {}
    for vip, backends in desired.items():
        service = services.get(diff.marks_of(vip, numbers[vip])[1]) if vip in numbers else None
        if service is None or not service.servers.keys() <= set(backends):
            found[vip] = backends
    return found | {vip: () for vip in numbers if vip not in desired}
