"""IPVS services, sysctls and routing in the calling thread's network namespace.

Uses raw generic netlink, with many commands per batch, because pyroute2 takes 1 to 6 ms per command.
/proc/net/ip_vs omits services when other namespaces also have some: the kernel counts their entries when it
continues after 4 kB, but not when it seeks back to its position.

The routes and rules use raw netlink too, because they are on a container's start path.
"""

from __future__ import annotations

import errno
import ipaddress
import shutil
import socket
import struct
import subprocess
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path

from swarmpy.adapters.ipvs.diff import (
    MARK,
    MASK,
    NO_BACKENDS,
    Command,
    CommandType,
    RealServer,
    Service,
    is_ipv6,
    is_managed,
)
from swarmpy.adapters.linux import conntrack, ip_config, netlink
from swarmpy.adapters.linux.netlink import (
    CREATE,
    EXCL,
    REPLACE,
    Message,
    Netlink,
    attribute,
    attributes,
    nested,
    read_string,
    read_uint,
    string,
    u32,
)
from swarmpy.ports import NetworkError

_GENL_ID_CTRL, _GET_FAMILY = 16, struct.pack("=BBH", 3, 1, 0)
_NEW_LINK, _NEW_ROUTE, _DELETE_ROUTE = 16, 24, 25
_NEW_RULE, _DELETE_RULE, _GET_RULE = 32, 33, 34
_PRIORITY = 20_001
_GET_SERVICE, _GET_SERVERS, _SET_CONFIG, _GET_CONFIG = 4, 8, 12, 13
_HASHED, _FWD_MASK = 0x2, 0x7
_PROC_IP_VS = Path("/proc/thread-self/net/ip_vs")
_MAX_CACHED = 1024
"""Messages of each kind. A network's sandboxes share their commands, and the replies for unused VIPs."""
TIMEOUTS = (432_000, conntrack.HALF_CLOSED_TIMEOUT, 300)
"""Idle timeouts in seconds: established TCP, TCP that the server has half-closed, UDP.

The first matches conntrack's default. IPVS's own 15 minutes would break idle connections. For
connections that the client has half-closed, see half_close.py.
"""
SYSCTLS = {
    "conntrack": "1",  # must agree with the container's own conntrack-based rules (for DNS)
    "conn_reuse_mode": "1",  # reschedule a connection from a reused source port
    "expire_nodest_conn": "1",  # reschedule datagrams for a removed server instead of dropping them
    "expire_quiescent_template": "1",
    "run_estimation": "0",  # rates are unused and cost a timer per service
}
_OPTIONAL_SYSCTLS = ("run_estimation",)  # kernels before 5.13 always estimate


def load_modules() -> None:
    """Load the IPVS kernel modules. Raises NetworkError if IPVS is unavailable."""
    with suppress(NetworkError):
        _genl_family()  # triggers autoloading, which works even if this process may not load modules
    program = shutil.which("modprobe", path="/usr/sbin:/sbin:/usr/bin:/bin")
    if program and not _PROC_IP_VS.exists():
        subprocess.run([program, "-a", "ip_vs", "ip_vs_rr"], capture_output=True, check=False)
    if not _PROC_IP_VS.exists():
        raise NetworkError(
            "the kernel has no IPVS support (cannot load the modules ip_vs and ip_vs_rr): use "
            "--balancer nftables, or a kernel with CONFIG_IP_VS"
        )
    _genl_family()


def is_loaded() -> bool:
    """Return whether IPVS is loaded. Unlike a netlink request, this does not trigger autoloading."""
    return _PROC_IP_VS.exists()


@cache
def _genl_family() -> int:
    with Netlink(netlink.GENERIC) as nl:
        reply = nl.get(_GENL_ID_CTRL, _GET_FAMILY + string(2, "IPVS"), ignore=(errno.ENOENT,))
    if reply is None:
        raise NetworkError("the kernel has no IPVS support")
    return int(struct.unpack_from("=H", attributes(reply[4:])[1])[0])


def list_services(expected: Iterable[int] = ()) -> dict[int, Service]:
    """Return our services by mark. Raises NetworkError.

    The kernel's dump can skip services while other namespaces change theirs, because its resume position
    counts theirs too. Marks in `expected` that are missing from the dump are therefore looked up
    individually.
    """
    with Netlink(netlink.GENERIC) as nl:
        listed = map(parse_service, nl.dump(_genl_family(), struct.pack("=BBH", _GET_SERVICE, 1, 0)))
        found = {
            mark: Service(dict(_list_servers(nl, mark)), scheduler)
            for mark, scheduler in listed
            if is_managed(mark)
        }
    return found | get_services([mark for mark in expected if mark not in found])


def get_services(marks: Collection[int]) -> dict[int, Service]:
    """Look up each mark individually and return the services that exist. Raises NetworkError."""
    if not marks:
        return {}
    found = {}
    with Netlink(netlink.GENERIC) as nl:
        for mark in marks:
            request = struct.pack("=BBH", _GET_SERVICE, 1, 0) + _service_attribute(mark)
            reply = nl.get(_genl_family(), request, ignore=(errno.ESRCH,))
            if reply is not None:
                found[mark] = Service(dict(_list_servers(nl, mark)), parse_service(reply)[1])
    return found


def _list_servers(nl: Netlink, mark: int) -> Iterator[tuple[str, RealServer]]:
    request = struct.pack("=BBH", _GET_SERVERS, 1, 0) + _service_attribute(mark)
    for reply in nl.dump(_genl_family(), request):
        yield parse_server(reply, is_ipv6(mark))


@lru_cache(maxsize=_MAX_CACHED)
def parse_service(body: bytes) -> tuple[int, str]:
    """Parse a service reply into its mark and `Service.scheduler`."""
    attrs = attributes(attributes(body[4:])[1])
    flags = int(struct.unpack_from("=I", attrs[7])[0]) & ~_HASHED
    return read_uint(attrs.get(5)), "" if flags else read_string(attrs[6])


@lru_cache(maxsize=_MAX_CACHED)
def parse_server(body: bytes, v6: bool) -> tuple[str, RealServer]:
    """Parse a real server reply into (address, server)."""
    attrs = attributes(attributes(body[4:])[2])
    address = str(ipaddress.ip_address(attrs[1] if v6 else attrs[1][:4]))
    method = read_uint(attrs[3]) & _FWD_MASK
    return address, RealServer(
        read_uint(attrs[4]), read_uint(attrs[7]) + read_uint(attrs[8]), is_nat=not method
    )


def execute(commands: Iterable[Command]) -> int:
    """Send `commands` in order and return their number. Raises NetworkError."""
    messages = [
        Message(_genl_family(), 0, struct.pack("=BBH", command.kind, 1, 0) + _command_body(command))
        for command in commands
    ]
    if messages:
        with Netlink(netlink.GENERIC) as nl:
            if errors := nl.bulk(messages, "update IPVS services"):
                raise errors[0]
    return len(messages)


@lru_cache(maxsize=_MAX_CACHED)
def _service_attribute(mark: int) -> bytes:
    family = socket.AF_INET6 if is_ipv6(mark) else socket.AF_INET
    return nested(1, attribute(1, struct.pack("=H", family)) + u32(5, mark))


@lru_cache(maxsize=_MAX_CACHED)
def _command_body(command: Command) -> bytes:
    family, netmask = (10, 128) if is_ipv6(command.mark) else (2, 0xFFFFFFFF)
    service = attribute(1, struct.pack("=H", family)) + u32(5, command.mark)
    if command.kind in (CommandType.ADD_SERVICE, CommandType.SET_SERVICE):
        service += string(6, command.scheduler) + attribute(7, struct.pack("=II", 0, 0xFFFFFFFF))
        service += attribute(8, bytes(4)) + u32(9, netmask)
    body = nested(1, service)
    if command.server:
        packed = ipaddress.ip_address(command.server).packed
        server = attribute(1, packed + bytes(16 - len(packed))) + attribute(2, bytes(2))
        # NAT forwarding, no connection thresholds
        server += attribute(3, bytes(4)) + u32(4, command.weight)
        body += nested(2, server + attribute(5, bytes(4)) + attribute(6, bytes(4)))
    return body


def add_routing() -> None:
    """Route packets with our marks to the loopback. Raises NetworkError.

    IPVS reroutes only the packets that it sends elsewhere. Without this route, a packet for a backend in the
    same namespace would leave by the link that leads to the VIP.
    """
    messages = [Message(_NEW_LINK, 0, struct.pack("=BxHiII", 0, 0, 1, 1, 1))]  # IPVS needs the loopback up
    for family in _enabled_families():
        # type 2 is RTN_LOCAL, scope 254 is RT_SCOPE_HOST
        route = struct.pack("=8BI", family, 0, 0, 0, 0, 4, 254, 2, 0)
        messages.append(Message(_NEW_ROUTE, CREATE | REPLACE, route + u32(15, MARK) + u32(4, 1)))
        if _count_rules(family) != 1:
            messages += [Message(_NEW_RULE, CREATE | EXCL, _rule_body(family))]
    with Netlink(netlink.ROUTE) as nl:
        nl.execute(messages, "add the IPVS routes and routing rules", ignore=(errno.EEXIST,))


def has_routing() -> bool:
    """Return whether all rules and routes exist. Toggling IPv6 off and on drops its routes."""
    return all(
        _count_rules(family) == 1 and ip_config.has_local_default(MARK, family)
        for family in _enabled_families()
    )


def has_any_routing() -> bool:
    """Return whether any of our rules or routes exists."""
    return any(
        _count_rules(family) or ip_config.has_local_default(MARK, family) for family in ip_config.families()
    )


def _enabled_families() -> list[int]:
    """Return the address families enabled in the namespace.

    The Engine disables IPv6 in containers without an IPv6 network, and the kernel then rejects IPv6 routes.
    If IPv6 is enabled later, the next drift check leads to a repair.
    """
    ipv6_disabled = ip_config.read_sysctl("ipv6/conf/lo/disable_ipv6") != "0"
    return [socket.AF_INET] if ipv6_disabled else [socket.AF_INET, socket.AF_INET6]


def clear_routing() -> None:
    """Remove the rules and routes added by `add_routing`."""
    families = [
        socket.AF_INET,
        *([socket.AF_INET6] if ip_config.read_sysctl("ipv6/conf/lo/disable_ipv6") else []),
    ]
    messages = [Message(_DELETE_RULE, 0, _rule_body(family)) for family in families]
    for family in families:
        route = struct.pack("=8BI", family, 0, 0, 0, 0, 4, 254, 2, 0)
        messages.append(Message(_DELETE_ROUTE, 0, route + u32(15, MARK) + u32(4, 1)))
    with Netlink(netlink.ROUTE) as nl:
        nl.execute(messages, "remove the IPVS routes and routing rules", ignore=(errno.ENOENT, errno.ESRCH))


def _rule_body(family: int) -> bytes:
    head = struct.pack("=8BI", family, 0, 0, 0, 0, 0, 0, 1, 0)
    return head + u32(6, _PRIORITY) + u32(10, MARK) + u32(16, MASK | NO_BACKENDS) + u32(15, MARK)


def _count_rules(family: int) -> int:
    """Return the number of our routing rules for `family`."""
    with Netlink(netlink.ROUTE) as nl:
        replies = nl.dump(_GET_RULE, struct.pack("=B11x", family))
    desired = attributes(_rule_body(family)[12:])
    current = (attributes(reply[12:]) for reply in replies)
    return sum(all(item.get(kind) == value for kind, value in desired.items()) for item in current)


def configure() -> None:
    """Set the namespace's IPVS routing, sysctls and timeouts. Raises NetworkError."""
    add_routing()
    for setting, value in SYSCTLS.items():
        if setting not in _OPTIONAL_SYSCTLS or ip_config.read_sysctl(f"ipv4/vs/{setting}"):
            ip_config.write_sysctl(f"ipv4/vs/{setting}", value)
    if read_timeouts() != TIMEOUTS:
        body = b"".join(u32(4 + number, value) for number, value in enumerate(TIMEOUTS))
        with Netlink(netlink.GENERIC) as nl:
            message = Message(_genl_family(), 0, struct.pack("=BBH", _SET_CONFIG, 1, 0) + body)
            nl.execute([message], "set the IPVS timeouts")


def has_settings() -> bool:
    """Return whether the sysctls and timeouts that `configure` sets are intact."""
    for setting, value in SYSCTLS.items():
        current = ip_config.read_sysctl(f"ipv4/vs/{setting}")
        if current != value and (current or setting not in _OPTIONAL_SYSCTLS):
            return False
    return read_timeouts() == TIMEOUTS


def read_timeouts() -> tuple[int, ...]:
    """Return the current timeouts in seconds, in the order of TIMEOUTS."""
    with Netlink(netlink.GENERIC) as nl:
        reply = nl.get(_genl_family(), struct.pack("=BBH", _GET_CONFIG, 1, 0)) or b""
    attrs = attributes(reply[4:])
    return tuple(read_uint(attrs.get(kind)) for kind in (4, 5, 6))
