"""What went wrong, in a sentence that a user reads: what failed, on which network, why, what would help."""

from __future__ import annotations

import errno
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from swarmpy.adapters.overlay import naming
from swarmpy.ports import Link, NetworkError

PRIVILEGES_HINT = "run the daemon as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN"
DEFAULT_HINTS = {errno.EPERM: PRIVILEGES_HINT, errno.EACCES: PRIVILEGES_HINT,
        errno.EMFILE: "raise the daemon's limit of open files (LimitNOFILE)",
        errno.ENOSPC: "raise the limit of mounts or namespaces (sysctl fs.mount-max, "
                      "user.max_net_namespaces)",
        errno.EROFS: "the daemon needs a writable /proc/sys and /run"}  # fmt: skip


@contextmanager
def wrap_errors(
    operation: str, network_id: str, hints: Mapping[int, str] | None = None
) -> Generator[None, None, None]:
    """Makes one sentence of whatever the kernel refuses. `help_`: what would help, by errno."""
    try:
        yield
    except OSError as error:
        raise network_error(operation, network_id, error, hints) from error


def network_error(
    operation: str, network_id: str, error: OSError, hints: Mapping[int, str] | None = None
) -> NetworkError:
    """The error to raise."""
    code = error.errno or 0
    where = f" of network {network_id}" if network_id else ""
    hint = (hints or {}).get(code) or DEFAULT_HINTS.get(code, "")
    return NetworkError(
        f"cannot {operation}{where}: {error.strerror or error}" + (f"; {hint}" if hint else "")
    )


def missing_error(operation: str, network_id: str, missing: str) -> NetworkError:
    """The error where something that `ensure` makes is missing."""
    return NetworkError(f"cannot {operation} of network {network_id}: its {missing} is not there on this node; it "
                       f"is made again when the network's links are mended")  # fmt: skip


def check_owner(alias: str, network_id: str, path: str) -> None:
    """Raises FabricError where the namespace with this alias of its loopback is not this network's."""
    owner = naming.parse_network_alias(alias)
    owner_id = owner.network_id if owner else "nobody we know"
    if owner_id != network_id:
        raise NetworkError(f"cannot use the namespace {path} for network {network_id}: it belongs to {owner_id}; "
                          f"renaming or removing it (`ip netns delete`) would help")  # fmt: skip


def vxlan_hints(link: Link) -> dict[int, str]:
    """What would help where a VXLAN device is refused."""
    return {
        errno.EOPNOTSUPP: "the kernel lacks VXLAN: load its module (modprobe vxlan)",
        errno.EEXIST: f"another VXLAN device of this node has VNI {link.vni} on port {link.port}: remove it "
                  f"(`ip -d link show type vxlan`), or give the network another VNI",
        errno.EADDRINUSE: f"UDP port {link.port} is taken by another program, or by a VXLAN device with "
                      f"other settings: free it, or use another data path port for the cluster",
        errno.EAFNOSUPPORT: "the kernel lacks the address family of this node's data path address",
    }  # fmt: skip


BRIDGE_HINTS = {errno.EOPNOTSUPP: "the kernel lacks bridges: load the module (modprobe bridge)"}
VETH_HINTS = {errno.EOPNOTSUPP: "the kernel lacks pairs of links: load the module (modprobe veth)"}
NO_IPV6_HINT = "IPv6 is off on this node: switch it on, or create the network without it"
ADDRESS_HINTS = {errno.EACCES: NO_IPV6_HINT, errno.EOPNOTSUPP: NO_IPV6_HINT, errno.EAFNOSUPPORT: NO_IPV6_HINT,
           errno.EINVAL: "IPv6 needs an MTU of 1280 bytes or more", errno.ENODEV: NO_IPV6_HINT}  # fmt: skip
