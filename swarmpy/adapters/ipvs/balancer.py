"""ports.Balancer with IPVS: orders the updates of marks, services and conntrack entries.

IPVS runs on the output path of the client's namespace. Nothing is masqueraded, and the VIP is not assigned to
any link. Draining servers are excluded from the digest, and are removed once they are found idle. See diff.py
for how a VIP maps to IPVS services.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Container, Mapping, Set
from dataclasses import replace
from functools import cache
from weakref import WeakValueDictionary

from swarmpy.adapters.ipvs import diff, kernel
from swarmpy.adapters.ipvs.fwmark import MarkState, PacketMarker
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import used_vips
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.ports import NetworkError, SandboxTable, VirtualService

logger = logging.getLogger(__name__)

_MAX_CACHED = 4096


class IpvsBalancer:
    """Client-side VIP load balancing with IPVS, in each container's namespace."""

    name = "ipvs"

    def __init__(self, marker_types: tuple[type[PacketMarker], ...] = (NftMarker, IptablesMarker)) -> None:
        self._marker_types = marker_types
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._applied: dict[str, SandboxTable] = {}
        """The table of each sandbox's last update, if that was completed."""
        self._routing = ObservationCache()
        """Remembers the sandboxes whose marking rules and routes were found intact, until those change. The
        IPVS services are not cached, because the kernel reports no changes to them.
        """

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
        """Reconcile `sandbox` with `table`, and return the digest that `observe` must find."""
        return await self._run_locked(sandbox, self._apply, sandbox, table, before)

    async def clear(self, sandbox: str) -> None:
        """Remove all managed services, rules and routes from `sandbox`."""
        if await asyncio.to_thread(os.path.exists, sandbox):
            await self._run_locked(sandbox, self._clear, sandbox)

    async def _run_locked[T](self, sandbox: str, func: Callable[..., T], *args: object) -> T:
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            return await asyncio.to_thread(run_in_netns, sandbox, func, *args)

    def _apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None = None) -> str:
        """Program a sandbox, and return its digest.

        VIPs that have not changed since the last update are skipped, because each update is repeated in every
        sandbox. If a skipped VIP has drifted, `observe` detects that.
        """
        last = self._applied.pop(sandbox, None)
        digest = self._update(
            sandbox, table, _unchanged_vips(last, table) if last and last == before else set()
        )
        if len(self._applied) >= _MAX_CACHED:
            self._applied.clear()  # most entries are for sandboxes that ended without `clear`
        self._applied[sandbox] = table
        return digest

    def _update(self, sandbox: str, table: SandboxTable, unchanged: Set[str]) -> str:
        if any(service.canaries for service in table.services) and not _has_weights():
            table = replace(table, services=tuple(map(_without_canaries, table.services)))
        marker = self._marker()
        desired = diff.backends_of(table)
        current = marker.read(sandbox, vips_only=bool(unchanged))
        known = diff.without_flags(current.numbers)
        kept = {vip: number for vip, number in known.items() if current.label and vip in unchanged}
        # Read only the services that may have changed, because a dump would walk those of all namespaces.
        if kept:
            services = _remove_drained(_without(known, kept), kernel.get_services)
        else:
            kernel.configure()
            conntrack.keep_half_closed()
            services = _remove_drained(known, kernel.list_services)
        services, numbers = _allocate_numbers(desired, known, services)
        pending = _without(desired, kept)
        changed = _changed_vips(services, _without(known, kept), pending)
        updates, removals = diff.partition_commands(
            diff.plan_commands(services, pending, numbers, sandbox), numbers
        )
        # Add services before packets are marked for them, and remove services only after the marking stops.
        kernel.execute(updates)
        try:
            marker.write(sandbox, table, diff.with_flags(numbers, desired), current)
        finally:
            kernel.execute(removals)
            used_vips.delete_stale_flows(changed, known.keys() if current.label else frozenset())
        return diff.digest(marker.label(table), desired)

    def _observe(self, sandbox: str) -> str:
        current = self._observe_steering(sandbox)
        numbers = diff.without_flags(current.numbers)
        active = diff.active_backends(_remove_drained(numbers, kernel.list_services), numbers)
        if not current.label or active is None or not kernel.has_settings():
            return ""
        return diff.digest(current.label, active)

    def _observe_steering(self, sandbox: str) -> MarkState:
        """Return the marking state, without a label if the rules or the routes have drifted."""
        if self._routing.lookup(sandbox):
            return self._marker().read(sandbox, vips_only=True)
        checkpoints = self._routing.checkpoints(sandbox)
        current = self._marker().read(sandbox)
        if not kernel.has_routing():
            return replace(current, label="")
        self._routing.store(sandbox, checkpoints, current.label)
        return current

    def _clear(self, sandbox: str) -> None:
        self._applied.pop(sandbox, None)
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


def _unchanged_vips(before: SandboxTable, table: SandboxTable) -> set[str]:
    """Return the VIPs that an update may skip, because their service is the same in both tables.

    The result is empty if the tables are equal, since the update is then a repair, which must check every
    VIP. It is also empty if the tables differ in anything other than their services, as in the setup after a
    start.
    """
    if before == table or not before.has_settings_of(table):
        return set()
    return {diff.normalize_address(one.vip) for one in set(before.services) & set(table.services)}


def _without[T](by_vip: Mapping[str, T], vips: Container[str]) -> dict[str, T]:
    return {vip: value for vip, value in by_vip.items() if vip not in vips}


def _remove_drained(
    numbers: Mapping[str, int], read: Callable[[list[int]], Mapping[int, diff.Service]]
) -> Mapping[int, diff.Service]:
    """Remove the drained backends and services of the VIPs in `numbers`, and return the services that remain.

    `read` fetches the IPVS services with the given marks from the kernel.
    """
    live = _marks(numbers)
    services = read(live)
    return read(live) if kernel.execute(diff.remove_drained(services, live)) else services


def _marks(numbers: Mapping[str, int]) -> list[int]:
    return [mark for vip, number in numbers.items() for mark in diff.marks_of(vip, number)]


def _allocate_numbers(
    desired: Mapping[str, tuple[str, ...]],
    known: Mapping[str, int],
    services: Mapping[int, diff.Service],
) -> tuple[Mapping[int, diff.Service], dict[str, int]]:
    """Return the services and each VIP's number.

    A draining service still holds its number but may be missing from the kernel's dump, so each number is
    looked up directly before it is assigned. That is unnecessary in a new sandbox, whose dump is empty.
    """
    if not known and not services:
        return services, diff.assign_numbers(desired, known, services)
    while True:
        numbers = diff.assign_numbers(desired, known, services)
        unlisted = kernel.get_services(_marks(_without(numbers, known)))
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
