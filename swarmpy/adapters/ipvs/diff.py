"""From what IPVS has to what it should have. Pure.

What belongs here: marks of virtual addresses, and which services and servers are added, drained and removed
in which order. What does not: how the kernel is told (kernel.py), how packets get their mark (fwmark_nftables.py,
fwmark_iptables.py).

A virtual address is two services of IPVS, told apart by the mark of the packet: one for what has an end of
its own (TCP, SCTP), one for datagrams. A server that goes is drained in the first, by weight 0, until its
last connection has ended; in the second it is removed at once, and its flows move with their next packet.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum

from swarmpy.adapters.nftables.balancer_rules import rotate_backends
from swarmpy.ports import NetworkError, SandboxTable

MARK = 0x54000000
MASK = 0xFF000000
"""The marks of ours; those of the routing mesh's returns begin with another number."""
NO_BACKENDS = 0x200000
"""In numbers, and in marks of new connections: nobody serves this address. They are refused by rules: IPVS
says so with a message that a caller does not hear while he is still sending."""
_UDP_FLAG, _IPV6_FLAG, _NUMBER_MASK = 0x800000, 0x400000, 0x1FFFFF


class CommandType(IntEnum):
    """Commands of IPVS, as the kernel numbers them."""

    ADD_SERVICE = 1
    SET_SERVICE = 2
    REMOVE_SERVICE = 3
    ADD_SERVER = 5
    SET_SERVER = 6
    REMOVE_SERVER = 7


@dataclass(frozen=True, slots=True)
class Command:
    """One command. `server` and `weight` only for those about a server."""

    kind: CommandType
    mark: int
    server: str = ""
    weight: int = 0


@dataclass(frozen=True, slots=True)
class RealServer:
    """A server as IPVS has it; `busy` counts connections that are open or closing, `right` says whether its
    address is translated, as we ask for."""

    weight: int
    connections: int
    is_nat: bool = True


@dataclass(frozen=True, slots=True)
class Service:
    """A service as IPVS has it; `right` says whether it takes its servers in turn and does nothing else."""

    servers: Mapping[str, RealServer]
    is_round_robin: bool = True


def accepts_connections(service: Service) -> bool:
    """Whether new connections would get one of its servers."""
    return any(server.weight for server in service.servers.values())


def marks_of(vip: str, number: int) -> tuple[int, int]:
    """(mark of connections, mark of datagrams)."""
    mark = MARK | (_IPV6_FLAG if ":" in vip else 0) | number
    return mark, mark | _UDP_FLAG


def is_managed(mark: int) -> bool:
    """Whether a service is one of ours."""
    return mark & MASK == MARK


def number_of(mark: int) -> int:
    """The number of the virtual address in a mark."""
    return mark & _NUMBER_MASK


def flagged_number_of(mark: int) -> int:
    """The same, as `flagged` says it."""
    return mark & (_NUMBER_MASK | NO_BACKENDS)


def has_no_backends(number: int) -> bool:
    """Whether a number says that nobody serves the address."""
    return bool(number & NO_BACKENDS)


def with_flags(numbers: Mapping[str, int], desired: Mapping[str, tuple[str, ...]]) -> dict[str, int]:
    """Numbers that tell which addresses nobody serves."""
    return {vip: one if desired[vip] else one | NO_BACKENDS for vip, one in numbers.items()}


def without_flags(numbers: Mapping[str, int]) -> dict[str, int]:
    """Numbers alone."""
    return {vip: one & _NUMBER_MASK for vip, one in numbers.items()}


def is_ipv6(mark: int) -> bool:
    """Whether it is for IPv6."""
    return bool(mark & _IPV6_FLAG)


def normalize_address(address: str) -> str:
    """The one way in which an address is written here. Raises FabricError."""
    try:
        return str(ipaddress.ip_address(address))
    except ValueError:
        raise NetworkError(f"{address!r} is no address that can be balanced") from None


def backends_of(table: SandboxTable) -> dict[str, tuple[str, ...]]:
    """Backends by virtual address. Raises FabricError."""
    found = {
        normalize_address(service.vip): tuple(map(normalize_address, service.backends))
        for service in table.services
    }
    for vip, backends in found.items():
        if any((":" in backend) != (":" in vip) for backend in backends):
            raise NetworkError(f"{vip} cannot stand for addresses of the other IP version")
    return found


def assign_numbers(
    vips: Iterable[str], known: Mapping[str, int], services: Mapping[int, Service]
) -> dict[str, int]:
    """Number of each virtual address: the one it has, else the lowest that nothing uses; what still drains
    uses one."""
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
    """What makes the services as they should be; additions before removals, so that at no time fewer serve
    than before and after."""
    marks: set[int] = set()
    for vip, backends in desired.items():
        order = rotate_backends(backends, f"{seed} {vip}")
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
    """(those about the virtual addresses with these numbers, those about others)."""
    updates: list[Command] = []
    removals: list[Command] = []
    live = set(numbers.values())
    for command in commands:
        (updates if number_of(command.mark) in live else removals).append(command)
    return updates, removals


def _service_commands(mark: int, service: Service | None, backends: tuple[str, ...]) -> Iterator[Command]:
    if service is None:
        yield Command(CommandType.ADD_SERVICE, mark)
    elif not service.is_round_robin:
        yield Command(CommandType.SET_SERVICE, mark)
    servers = service.servers if service else {}
    # the kernel begins with the one that was added last
    for backend in reversed(backends):
        if backend not in servers:
            yield Command(CommandType.ADD_SERVER, mark, backend, 1)
        elif servers[backend].weight != 1 or not servers[backend].is_nat:
            yield Command(CommandType.SET_SERVER, mark, backend, 1)
    if service:
        yield from _retire_servers(mark, service, frozenset(backends))


def _retire_servers(mark: int, service: Service, keep: frozenset[str]) -> Iterator[Command]:
    for name, server in service.servers.items():
        if name in keep:
            continue
        if mark & _UDP_FLAG:
            yield Command(CommandType.REMOVE_SERVER, mark, name)
        elif server.weight or not server.is_nat:
            yield Command(CommandType.SET_SERVER, mark, name, 0)


def remove_drained(services: Mapping[int, Service], live: Iterable[int]) -> Iterator[Command]:
    """Removes what no longer serves anybody: servers of weight 0 without connections, services of no virtual
    address (`live` are the marks that packets get) without servers."""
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
) -> dict[str, frozenset[str]] | None:
    """Who serves each virtual address. None where something is not as we make it."""
    found = {}
    for vip, number in numbers.items():
        sets = []
        for mark in marks_of(vip, number):
            service = services.get(mark)
            if service is None or not service.is_round_robin:
                return None
            active = {name: one for name, one in service.servers.items() if one.weight}
            if any(item.weight != 1 or not item.is_nat for item in active.values()):
                return None
            sets.append(frozenset(active))
        if sets[0] != sets[1]:
            return None
        found[vip] = sets[0]
    marks = {mark for vip, number in numbers.items() for mark in marks_of(vip, number)}
    if any(server.weight for mark in services.keys() - marks for server in services[mark].servers.values()):
        return None
    return found


def digest(label: object, active: Mapping[str, Iterable[str]]) -> str:
    """Fingerprint of a sandbox."""
    services = sorted((vip, sorted(set(backends))) for vip, backends in active.items())
    return hashlib.blake2b(repr((label, services)).encode(), digest_size=8).hexdigest()
