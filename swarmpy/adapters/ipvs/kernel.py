"""IPVS services, sysctls and routing in the calling thread's network namespace.

Uses raw generic netlink, with many commands per batch, because pyroute2 takes 1 to 6 ms per command.
/proc/net/ip_vs omits services when other namespaces also have some: the kernel counts their entries when it
continues after 4 kB, but not when it seeks back to its position.

The routes and rules use raw netlink too, because they are on a container's start path.
"""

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

# linux/genetlink.h
_GENL_ID_CTRL, _CTRL_CMD_GETFAMILY = 16, 3
_CTRL_ATTR_FAMILY_ID, _CTRL_ATTR_FAMILY_NAME = 1, 2
_GENL_VERSION, _GENL_HEADER_SIZE = 1, 4
# linux/ip_vs.h: IPVS_CMD_*, IPVS_CMD_ATTR_*, IPVS_SVC_ATTR_* and IPVS_DEST_ATTR_*
_GET_SERVICE, _GET_SERVERS, _SET_CONFIG, _GET_CONFIG = 4, 8, 12, 13
_ATTR_SERVICE, _ATTR_DEST = 1, 2
_TIMEOUT_ATTRS = (4, 5, 6)  # TIMEOUT_TCP, TIMEOUT_TCP_FIN and TIMEOUT_UDP
_SVC_AF, _SVC_FWMARK, _SVC_SCHED_NAME, _SVC_FLAGS, _SVC_TIMEOUT, _SVC_NETMASK = 1, 5, 6, 7, 8, 9
_DEST_ADDR, _DEST_PORT, _DEST_FWD_METHOD, _DEST_WEIGHT = 1, 2, 3, 4
_DEST_U_THRESH, _DEST_L_THRESH, _DEST_ACTIVE_CONNS, _DEST_INACT_CONNS = 5, 6, 7, 8
_HASHED, _FWD_MASK, _FWD_NAT = 0x2, 0x7, 0
# linux/rtnetlink.h and linux/fib_rules.h
_NEW_LINK, _NEW_ROUTE, _DELETE_ROUTE = 16, 24, 25
_NEW_RULE, _DELETE_RULE, _GET_RULE = 32, 33, 34
_LOOPBACK_INDEX, _IFF_UP = 1, 1
_RTPROT_STATIC, _RT_SCOPE_HOST, _RTN_LOCAL = 4, 254, 2
_RTA_OIF, _RTA_TABLE = 4, 15
_FR_ACT_TO_TBL, _RULE_HEADER_SIZE = 1, 12
_FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK = 6, 10, 15, 16

_PRIORITY = 20_001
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
        request = _header(_CTRL_CMD_GETFAMILY) + string(_CTRL_ATTR_FAMILY_NAME, "IPVS")
        reply = nl.get(_GENL_ID_CTRL, request, ignore=(errno.ENOENT,))
    if reply is None:
        raise NetworkError("the kernel has no IPVS support")
    return int(struct.unpack_from("=H", _payload(reply)[_CTRL_ATTR_FAMILY_ID])[0])


def _header(command: int) -> bytes:
    return struct.pack("=BBH", command, _GENL_VERSION, 0)


def _payload(reply: bytes) -> dict[int, bytes]:
    return attributes(reply[_GENL_HEADER_SIZE:])


def list_services(expected: Iterable[int] = ()) -> dict[int, Service]:
    """Return our services by mark. Raises NetworkError.

    The kernel's dump can skip services while other namespaces change theirs, because its resume position
    counts theirs too. Marks in `expected` that are missing from the dump are therefore looked up
    individually.
    """
    with Netlink(netlink.GENERIC) as nl:
        listed = map(parse_service, nl.dump(_genl_family(), _header(_GET_SERVICE)))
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
            request = _header(_GET_SERVICE) + _service_attribute(mark)
            reply = nl.get(_genl_family(), request, ignore=(errno.ESRCH,))
            if reply is not None:
                found[mark] = Service(dict(_list_servers(nl, mark)), parse_service(reply)[1])
    return found


def _list_servers(nl: Netlink, mark: int) -> Iterator[tuple[str, RealServer]]:
    request = _header(_GET_SERVERS) + _service_attribute(mark)
    for reply in nl.dump(_genl_family(), request):
        yield parse_server(reply, is_ipv6(mark))


@lru_cache(maxsize=_MAX_CACHED)
def parse_service(body: bytes) -> tuple[int, str]:
    """Parse a service reply into its mark and `Service.scheduler`."""
    attrs = attributes(_payload(body)[_ATTR_SERVICE])
    flags = int(struct.unpack_from("=I", attrs[_SVC_FLAGS])[0]) & ~_HASHED
    return read_uint(attrs.get(_SVC_FWMARK)), "" if flags else read_string(attrs[_SVC_SCHED_NAME])


@lru_cache(maxsize=_MAX_CACHED)
def parse_server(body: bytes, v6: bool) -> tuple[str, RealServer]:
    """Parse a real server reply into (address, server)."""
    attrs = attributes(_payload(body)[_ATTR_DEST])
    address = str(ipaddress.ip_address(attrs[_DEST_ADDR] if v6 else attrs[_DEST_ADDR][:4]))
    method = read_uint(attrs[_DEST_FWD_METHOD]) & _FWD_MASK
    connections = read_uint(attrs[_DEST_ACTIVE_CONNS]) + read_uint(attrs[_DEST_INACT_CONNS])
    return address, RealServer(read_uint(attrs[_DEST_WEIGHT]), connections, is_nat=method == _FWD_NAT)


def execute(commands: Iterable[Command]) -> int:
    """Send `commands` in order and return their number. Raises NetworkError."""
    messages = [
        Message(_genl_family(), 0, _header(command.kind) + _command_body(command)) for command in commands
    ]
    if messages:
        with Netlink(netlink.GENERIC) as nl:
            if errors := nl.bulk(messages, "update IPVS services"):
                raise errors[0]
    return len(messages)


@lru_cache(maxsize=_MAX_CACHED)
def _service_attribute(mark: int) -> bytes:
    family = socket.AF_INET6 if is_ipv6(mark) else socket.AF_INET
    return nested(_ATTR_SERVICE, attribute(_SVC_AF, struct.pack("=H", family)) + u32(_SVC_FWMARK, mark))


@lru_cache(maxsize=_MAX_CACHED)
def _command_body(command: Command) -> bytes:
    family, netmask = (socket.AF_INET6, 128) if is_ipv6(command.mark) else (socket.AF_INET, 0xFFFFFFFF)
    service = attribute(_SVC_AF, struct.pack("=H", family)) + u32(_SVC_FWMARK, command.mark)
    if command.kind in (CommandType.ADD_SERVICE, CommandType.SET_SERVICE):
        service += string(_SVC_SCHED_NAME, command.scheduler)
        service += attribute(_SVC_FLAGS, struct.pack("=II", 0, 0xFFFFFFFF))  # clears all flags
        service += u32(_SVC_TIMEOUT, 0) + u32(_SVC_NETMASK, netmask)
    body = nested(_ATTR_SERVICE, service)
    if command.server:
        packed = ipaddress.ip_address(command.server).packed
        server = attribute(_DEST_ADDR, packed + bytes(16 - len(packed))) + attribute(_DEST_PORT, bytes(2))
        server += u32(_DEST_FWD_METHOD, _FWD_NAT) + u32(_DEST_WEIGHT, command.weight)
        body += nested(_ATTR_DEST, server + u32(_DEST_U_THRESH, 0) + u32(_DEST_L_THRESH, 0))
    return body


def add_routing() -> None:
    """Route packets with our marks to the loopback. Raises NetworkError.

    IPVS reroutes only the packets that it sends elsewhere. Without this route, a packet for a backend in the
    same namespace would leave by the link that leads to the VIP.
    """
    loopback_up = struct.pack("=BxHiII", 0, 0, _LOOPBACK_INDEX, _IFF_UP, _IFF_UP)
    messages = [Message(_NEW_LINK, 0, loopback_up)]
    for family in _enabled_families():
        messages.append(Message(_NEW_ROUTE, CREATE | REPLACE, _route_body(family)))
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
    messages += [Message(_DELETE_ROUTE, 0, _route_body(family)) for family in families]
    with Netlink(netlink.ROUTE) as nl:
        nl.execute(messages, "remove the IPVS routes and routing rules", ignore=(errno.ENOENT, errno.ESRCH))


def _route_body(family: int) -> bytes:
    head = struct.pack("=8BI", family, 0, 0, 0, 0, _RTPROT_STATIC, _RT_SCOPE_HOST, _RTN_LOCAL, 0)
    return head + u32(_RTA_TABLE, MARK) + u32(_RTA_OIF, _LOOPBACK_INDEX)


def _rule_body(family: int) -> bytes:
    head = struct.pack("=8BI", family, 0, 0, 0, 0, 0, 0, _FR_ACT_TO_TBL, 0)
    selector = u32(_FRA_FWMARK, MARK) + u32(_FRA_FWMASK, MASK | NO_BACKENDS)
    return head + u32(_FRA_PRIORITY, _PRIORITY) + selector + u32(_FRA_TABLE, MARK)


def _count_rules(family: int) -> int:
    """Return the number of our routing rules for `family`."""
    with Netlink(netlink.ROUTE) as nl:
        replies = nl.dump(_GET_RULE, struct.pack("=B11x", family))
    desired = attributes(_rule_body(family)[_RULE_HEADER_SIZE:])
    current = (attributes(reply[_RULE_HEADER_SIZE:]) for reply in replies)
    return sum(all(item.get(kind) == value for kind, value in desired.items()) for item in current)


def configure() -> None:
    """Set the namespace's IPVS routing, sysctls and timeouts. Raises NetworkError."""
    add_routing()
    for setting, value in SYSCTLS.items():
        if setting not in _OPTIONAL_SYSCTLS or ip_config.read_sysctl(f"ipv4/vs/{setting}"):
            ip_config.write_sysctl(f"ipv4/vs/{setting}", value)
    if read_timeouts() != TIMEOUTS:
        body = b"".join(map(u32, _TIMEOUT_ATTRS, TIMEOUTS, strict=False))
        with Netlink(netlink.GENERIC) as nl:
            message = Message(_genl_family(), 0, _header(_SET_CONFIG) + body)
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
        reply = nl.get(_genl_family(), _header(_GET_CONFIG)) or b""
    attrs = _payload(reply)
    return tuple(read_uint(attrs.get(kind)) for kind in _TIMEOUT_ATTRS)
