"""Docker's rules for resolving --listen-addr, --advertise-addr and --data-path-addr."""

import ipaddress
from collections.abc import Callable, Sequence

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.network.addressing import is_ip
from swarmpy.node.dependencies import Interface

DEFAULT_PORT = 2377
"""The default cluster management port."""
INTERNAL_PREFIXES = ("docker", "br-", "veth", "lo", "gwi", "swarmpy-wg")
"""Name prefixes of Engine, routing mesh and loopback interfaces, which other hosts cannot reach. An uplink
with such a name must be specified explicitly.
"""

InterfaceLister = Callable[[], Sequence[Interface]]
"""Called only if no IP address is given, because listing is slow on a host with many containers."""


def split(text: str, default_port: int) -> tuple[str, int]:
    """Split HOST[:PORT] or [V6][:PORT] into host and port. Raises InvalidArgument."""
    host = text
    port = str(default_port)
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or port
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    if not port.isdigit() or not 0 < int(port) < 65536:
        raise InvalidArgument(f"invalid address {text!r}: the port must be a number from 1 to 65535")
    return host, int(port)


def join(host: str, port: int) -> str:
    """Format HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def resolve_listen(text: str, interfaces: InterfaceLister) -> tuple[str, int]:
    """Resolve the listen address from an IP or an interface (its first address). Raises InvalidArgument."""
    host, port = split(text or "0.0.0.0", DEFAULT_PORT)  # noqa: S104  Docker's default; the port serves only TLS
    return (host if is_ip(host) else _interface_address(host, interfaces), port)


def resolve_advertise(text: str, listening: tuple[str, int], interfaces: InterfaceLister) -> tuple[str, int]:
    """Resolve the advertise address. Raises InvalidArgument if it is not given and cannot be detected."""
    if text:
        host, port = split(text, listening[1])
        host = host if is_ip(host) else _interface_address(host, interfaces)
        if ipaddress.ip_address(host).is_unspecified:
            raise InvalidArgument("advertise address must be a non-zero IP address or network interface")
        return host, port
    if not ipaddress.ip_address(listening[0]).is_unspecified:
        return listening
    external = [interface for interface in interfaces() if not interface.name.startswith(INTERNAL_PREFIXES)]
    candidates = [item for item in external if ipaddress.ip_address(item.address).version == 4] or external
    if not candidates:
        raise InvalidArgument(
            "could not find an IP address to advertise on this host: specify one with --advertise-addr"
        )
    if len(candidates) > 1:
        names = [item.name for item in candidates]
        listed = [
            f"{item.address} on {item.name}"
            + (" as a secondary address" if item.name in names[:index] else "")
            for index, item in enumerate(candidates)
        ]
        raise InvalidArgument(
            "could not choose an IP address to advertise since this system has multiple addresses on "
            f"different interfaces ({' and '.join(listed)}) "
            "- specify one with --advertise-addr"
        )
    return candidates[0].address, listening[1]


def resolve_after_move(listening: str, source_addresses: Sequence[str]) -> tuple[str, str] | None:
    """Return the (listen, advertise) HOST:PORT pair after an address change, or None if none is usable.

    `source_addresses` are this host's addresses as seen by the managers.
    """
    host, port = split(listening, DEFAULT_PORT)
    found = next(
        (address for address in source_addresses if address and (":" in address) == (":" in host)), None
    )
    if found is None:
        return None
    wildcard = ipaddress.ip_address(host).is_unspecified
    return listening if wildcard else join(found, port), join(found, port)


def resolve_data_path(text: str, interfaces: InterfaceLister) -> str:
    """Resolve the VXLAN endpoint address from an IP or an interface (its first address).

    Returns "" if `text` is empty. Raises InvalidArgument.
    """
    if not text:
        return ""
    if not is_ip(text) and ":" in text:
        raise InvalidArgument(
            "data path address must be a non-zero IP address or network interface (without a port number)"
        )
    host = text if is_ip(text) else _interface_address(text, interfaces)
    if ipaddress.ip_address(host).is_unspecified:
        raise InvalidArgument(
            "data path address must be a non-zero IP address or network interface (without a port number)"
        )
    return host


def _interface_address(name: str, interfaces: InterfaceLister) -> str:
    for interface in interfaces():
        if interface.name == name:
            return interface.address
    raise InvalidArgument(f"{name!r} is neither an IP address nor a local network interface with an address")
