"""Computes the IPVS commands that turn the current services into the desired ones. Pure.

Each VIP has two fwmark services: one for connections (TCP, SCTP) and one for UDP. In the first, a removed
backend drains at weight 0 until its last connection ends. In the second, it is deleted immediately, and its
flows move with their next packet.

In the lists of backends by VIP, each appears once per unit of its weight. Only a canary causes weights other
than 1, and only they use the scheduler wrr, so other services need no more than the module ip_vs_rr.
"""

import hashlib
import ipaddress
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache

from swarmpy.adapters.nftables.balancer_rules import rotate_backends, split_backends
from swarmpy.ports import NetworkError, SandboxTable, VirtualService

MARK = 0x54000000
MASK = 0xFF000000
"""Selects the prefix of our marks. The routing mesh's return marks have a different prefix."""
NO_BACKENDS = 0x200000
"""Flag in VIP numbers and in the marks of new connections: the VIP has no backends.

Firewall rules reject these connections, because a client that is still sending misses the error from IPVS.
"""
_UDP_FLAG, _IPV6_FLAG, _NUMBER_MASK = 0x800000, 0x400000, 0x1FFFFF


class CommandType(IntEnum):
    """IPVS generic netlink commands (IPVS_CMD_*)."""

    ADD_SERVICE = 1
    SET_SERVICE = 2
    REMOVE_SERVICE = 3
    ADD_SERVER = 5
    SET_SERVER = 6
    REMOVE_SERVER = 7


@dataclass(frozen=True, slots=True)
class Command:
    """An IPVS command. `server` and `weight` apply to server commands, `scheduler` to the others."""

    kind: CommandType
    mark: int
    server: str = ""
    weight: int = 0
    scheduler: str = "rr"


@dataclass(frozen=True, slots=True)
class RealServer:
    """An IPVS real server. `connections` counts open and closing ones; `is_nat` is the expected method."""

    weight: int
    connections: int
    is_nat: bool = True


@dataclass(frozen=True, slots=True)
class Service:
    """An IPVS virtual service. `scheduler` is "" if the service has extra flags."""

    servers: Mapping[str, RealServer]
    scheduler: str = "rr"


def accepts_connections(service: Service) -> bool:
    """Return whether any server has a nonzero weight."""
    return any(server.weight for server in service.servers.values())


def marks_of(vip: str, number: int) -> tuple[int, int]:
    """Return a VIP's (connection mark, UDP mark)."""
    mark = MARK | (_IPV6_FLAG if ":" in vip else 0) | number
    return mark, mark | _UDP_FLAG


def is_managed(mark: int) -> bool:
    """Return whether `mark` belongs to a swarmpy service."""
    return mark & MASK == MARK


def number_of(mark: int) -> int:
    """Return the VIP number in `mark`."""
    return mark & _NUMBER_MASK


def flagged_number_of(mark: int) -> int:
    """Return the VIP number in `mark`, including the NO_BACKENDS flag."""
    return mark & (_NUMBER_MASK | NO_BACKENDS)


def has_no_backends(number: int) -> bool:
    """Return whether `number` has the NO_BACKENDS flag."""
    return bool(number & NO_BACKENDS)


def with_flags(numbers: Mapping[str, int], desired: Mapping[str, tuple[str, ...]]) -> dict[str, int]:
    """Return `numbers` with NO_BACKENDS set for each VIP that has no backends."""
    return {vip: one if desired[vip] else one | NO_BACKENDS for vip, one in numbers.items()}


def without_flags(numbers: Mapping[str, int]) -> dict[str, int]:
    """Return `numbers` with the flags cleared."""
    return {vip: one & _NUMBER_MASK for vip, one in numbers.items()}


def is_ipv6(mark: int) -> bool:
    """Return whether `mark` belongs to an IPv6 VIP."""
    return bool(mark & _IPV6_FLAG)


@lru_cache(maxsize=4096)  # each change repeats the same addresses for every sandbox
def normalize_address(address: str) -> str:
    """Return the canonical form of `address`. Raises NetworkError if it is invalid."""
    try:
        return str(ipaddress.ip_address(address))
    except ValueError:
        raise NetworkError(f"cannot load balance {address!r}: not a valid IP address") from None


def backends_of(table: SandboxTable) -> Mapping[str, tuple[str, ...]]:
    """Return the normalized backends by VIP. Raises NetworkError."""
    return _backends_by_vip(table.services)


@lru_cache(maxsize=16)  # the containers of a network get the same services in succession
def _backends_by_vip(services: tuple[VirtualService, ...]) -> Mapping[str, tuple[str, ...]]:
    found = {normalize_address(service.vip): _weighted(service) for service in services}
    for vip, backends in found.items():
        if any((":" in backend) != (":" in vip) for backend in backends):
            raise NetworkError(f"VIP {vip} cannot have backends of the other IP version")
    return found


def _weighted(service: VirtualService) -> tuple[str, ...]:
    stable, canaries = split_backends(service.backends, service.canaries)
    if not canaries:
        return tuple(map(normalize_address, stable))
    stable_weight = (100 - service.percent) * len(canaries)
    canary_weight = service.percent * len(stable)
    unit = math.gcd(stable_weight, canary_weight)
    return (
        *[normalize_address(one) for one in stable] * (stable_weight // unit),
        *[normalize_address(one) for one in canaries] * (canary_weight // unit),
    )


def _scheduler(weights: Mapping[str, int]) -> str:
    return "wrr" if max(weights.values(), default=1) > 1 else "rr"


def assign_numbers(
    vips: Iterable[str], known: Mapping[str, int], services: Mapping[int, Service]
) -> dict[str, int]:
    """Keep each known VIP's number and give new VIPs the lowest free ones. Draining services keep theirs."""
    vips = list(vips)
    numbers = {vip: known[vip] for vip in vips if vip in known}
    used = {*numbers.values(), *map(number_of, services)}
    free = (item for item in range(1, _NUMBER_MASK) if item not in used)
    for vip in sorted(vips):
        if vip not in numbers:
            numbers[vip] = next(free)
    return numbers


def plan_commands(
    services: Mapping[int, Service],
    desired: Mapping[str, tuple[str, ...]],
    numbers: Mapping[str, int],
    seed: str,
) -> Iterator[Command]:
    """Yield the commands that reconcile `services` with `desired`.

    Additions precede removals, so a service never has fewer servers than both before and after.
    """
    marks: set[int] = set()
    for vip, backends in desired.items():
        order = Counter(rotate_backends(backends, f"{seed} {vip}"))
        for mark in marks_of(vip, numbers[vip]):
            marks.add(mark)
            yield from _service_commands(mark, services.get(mark), order)
    for mark, service in services.items():
        if mark in marks:
            continue
        if mark & _UDP_FLAG:
            yield Command(CommandType.REMOVE_SERVICE, mark)
        else:
            yield from _retire_servers(mark, service, frozenset())


def partition_commands(
    commands: Iterable[Command], numbers: Mapping[str, int]
) -> tuple[list[Command], list[Command]]:
    """Split `commands` into those for the VIPs in `numbers` and the rest."""
    updates: list[Command] = []
    removals: list[Command] = []
    live = set(numbers.values())
    for command in commands:
        if number_of(command.mark) in live:
            updates.append(command)
        else:
            removals.append(command)
    return updates, removals


def _service_commands(mark: int, service: Service | None, weights: dict[str, int]) -> Iterator[Command]:
    scheduler = _scheduler(weights)
    if service is None:
        yield Command(CommandType.ADD_SERVICE, mark, scheduler=scheduler)
    elif service.scheduler != scheduler == "wrr":  # first, because rr would give a canary a full share
        yield Command(CommandType.SET_SERVICE, mark, scheduler=scheduler)
    servers = service.servers if service else {}
    # The kernel starts with the server added last.
    for backend, weight in reversed(weights.items()):
        if backend not in servers:
            yield Command(CommandType.ADD_SERVER, mark, backend, weight)
        elif servers[backend].weight != weight or not servers[backend].is_nat:
            yield Command(CommandType.SET_SERVER, mark, backend, weight)
    if service:
        yield from _retire_servers(mark, service, frozenset(weights))
        if service.scheduler != scheduler == "rr":
            yield Command(CommandType.SET_SERVICE, mark)


def _retire_servers(mark: int, service: Service, keep: frozenset[str]) -> Iterator[Command]:
    for name, server in service.servers.items():
        if name in keep:
            continue
        if mark & _UDP_FLAG:
            yield Command(CommandType.REMOVE_SERVER, mark, name)
        elif server.weight or not server.is_nat:
            yield Command(CommandType.SET_SERVER, mark, name, 0)


def remove_drained(services: Mapping[int, Service], live: Iterable[int]) -> Iterator[Command]:
    """Yield commands that remove idle servers of weight 0, and emptied services that are not in `live`.

    `live` lists the marks that packets still get.
    """
    alive = set(live)
    for mark, service in services.items():
        idle = [
            name for name, server in service.servers.items() if not server.weight and not server.connections
        ]
        if mark not in alive and len(idle) == len(service.servers):
            yield Command(CommandType.REMOVE_SERVICE, mark)
            continue
        for name in idle:
            yield Command(CommandType.REMOVE_SERVER, mark, name)


def active_backends(
    services: Mapping[int, Service], numbers: Mapping[str, int]
) -> dict[str, dict[str, int]] | None:
    """Return the active backends' weights by VIP, or None if the services have drifted."""
    found = {}
    for vip, number in numbers.items():
        sets = []
        for mark in marks_of(vip, number):
            service = services.get(mark)
            if service is None:
                return None
            active = {name: one.weight for name, one in service.servers.items() if one.weight}
            if service.scheduler != _scheduler(active) or not all(
                service.servers[one].is_nat for one in active
            ):
                return None
            sets.append(active)
        if sets[0] != sets[1]:
            return None
        found[vip] = sets[0]
    marks = {mark for vip, number in numbers.items() for mark in marks_of(vip, number)}
    if any(server.weight for mark in services.keys() - marks for server in services[mark].servers.values()):
        return None
    return found


def digest(label: object, active: Mapping[str, Iterable[str]]) -> str:
    """Return the digest of a sandbox's marking label and active backends."""
    services = sorted((vip, sorted(Counter(backends).items())) for vip, backends in active.items())
    return hashlib.blake2b(repr((label, services)).encode(), digest_size=8).hexdigest()
