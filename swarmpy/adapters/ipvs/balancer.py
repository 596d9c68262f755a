"""ports.Balancer with IPVS: orders the updates of marks, services and conntrack entries.

IPVS runs on the output path of the client's namespace. Nothing is masqueraded, and the VIP is not assigned to
any link. Draining servers are excluded from the digest, and are removed once they are found idle. See diff.py
for how a VIP maps to IPVS services.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from typing import TypeVar
from weakref import WeakValueDictionary

from swarmpy.adapters.ipvs import diff, kernel
from swarmpy.adapters.ipvs.fwmark import PacketMarker
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.ports import NetworkError, SandboxTable, VirtualService

T = TypeVar("T")
logger = logging.getLogger(__name__)


class IpvsBalancer:
    """Client-side VIP load balancing with IPVS, in each container's namespace."""

    name = "ipvs"

    def __init__(self, marker_types: tuple[type[PacketMarker], ...] = (NftMarker, IptablesMarker)) -> None:
        self._marker_types = marker_types
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def probe(self) -> bool:
        """Return whether IPVS works, by testing it in a temporary namespace. A failure is logged."""
        try:
            await asyncio.to_thread(run_in_new_netns, self._probe)
        except NetworkError as error:
            logger.info("IPVS load balancing unavailable: error=%s", error)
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
        """Return a digest of the sandbox's kernel state, or "" if it is missing or inconsistent."""
        return await self._run_locked(sandbox, self._observe, sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Reconcile `sandbox` with `table`. `before` is unused: the current state is read from the kernel."""
        return await self._run_locked(sandbox, self._apply, sandbox, table)

    async def clear(self, sandbox: str) -> None:
        """Remove all managed services, rules and routes from `sandbox`."""
        if await asyncio.to_thread(os.path.exists, sandbox):
            await self._run_locked(sandbox, self._clear, sandbox)

    async def _run_locked(self, sandbox: str, func: Callable[..., T], *args: object) -> T:
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            return await asyncio.to_thread(run_in_netns, sandbox, func, *args)

    def _apply(self, sandbox: str, table: SandboxTable) -> str:
        if any(service.canaries for service in table.services) and not _has_weights():
            table = replace(table, services=tuple(map(_without_canaries, table.services)))
        marker = self._marker()
        desired = diff.backends_of(table)
        kernel.configure()
        conntrack.keep_half_closed()
        current = marker.read(sandbox)
        known = diff.without_flags(current.numbers)
        services, numbers = _allocate_numbers(desired, known, _remove_drained(known))
        changed = _changed_vips(services, known, desired)
        updates, removals = diff.partition_commands(
            diff.plan_commands(services, desired, numbers, sandbox), numbers
        )
        # Add services before packets are marked for them, and remove services only after the marking stops.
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
    """Return the first marker that works on this kernel. Failures are not cached."""
    errors = []
    for marker_type in marker_types:
        marker = marker_type()
        try:
            run_in_new_netns(marker.probe)
        except NetworkError as error:
            errors.append(str(error).splitlines()[0])
            logger.warning(
                "IPVS packet marker unavailable: marker=%s error=%s", marker_type.__name__, errors[-1]
            )
        else:
            return marker
    raise NetworkError("cannot mark packets for IPVS: " + "; ".join(errors))


@cache
def _has_weights() -> bool:
    """Return whether the kernel has the scheduler wrr, which it loads on first use."""
    try:
        run_in_new_netns(
            kernel.execute, [diff.Command(diff.CommandType.ADD_SERVICE, diff.MARK, scheduler="wrr")]
        )
    except NetworkError as error:
        logger.warning("VIPs send no connections to canaries without the module ip_vs_wrr: error=%s", error)
        return False
    return True


def _without_canaries(service: VirtualService) -> VirtualService:
    return VirtualService(service.vip, tuple(one for one in service.backends if one not in service.canaries))


def _remove_drained(numbers: Mapping[str, int]) -> Mapping[int, diff.Service]:
    """Remove drained servers and services, and return the remaining services."""
    live = _marks(numbers)
    services = kernel.list_services(live)
    return kernel.list_services(live) if kernel.execute(diff.remove_drained(services, live)) else services


def _marks(numbers: Mapping[str, int]) -> list[int]:
    return [mark for vip, number in numbers.items() for mark in diff.marks_of(vip, number)]


def _allocate_numbers(
    desired: Mapping[str, tuple[str, ...]], known: Mapping[str, int], services: Mapping[int, diff.Service]
) -> tuple[Mapping[int, diff.Service], dict[str, int]]:
    """Return the services and each VIP's number.

    A draining service still holds its number but may be missing from the kernel's dump, so each number is
    looked up directly before it is assigned.
    """
    while True:
        numbers = diff.assign_numbers(desired, known, services)
        unlisted = kernel.get_services(mark for mark in _marks(numbers) if mark not in services)
        if not unlisted:
            return services, numbers
        services = {**services, **unlisted}


def _changed_vips(
    services: Mapping[int, diff.Service], numbers: Mapping[str, int], desired: Mapping[str, tuple[str, ...]]
) -> dict[str, tuple[str, ...]]:
    """Return the valid backends of each VIP that is new, is removed or has lost backends."""
    found = {}
    for vip, backends in desired.items():
        service = services.get(diff.marks_of(vip, numbers[vip])[1]) if vip in numbers else None
        if service is None or not service.servers.keys() <= set(backends):
            found[vip] = backends
    return found | {vip: () for vip in numbers if vip not in desired}
