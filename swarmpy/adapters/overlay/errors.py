"""User-facing overlay errors: the operation, the network, the cause and a suggested fix."""

import errno
from collections.abc import Generator, Mapping
from contextlib import contextmanager

from swarmpy.adapters.linux.netns import PRIVILEGES_HINT
from swarmpy.adapters.overlay import naming
from swarmpy.ports import Link, NetworkError

DEFAULT_HINTS = {
    errno.EPERM: PRIVILEGES_HINT,
    errno.EACCES: PRIVILEGES_HINT,
    errno.EMFILE: "raise the daemon's open file limit (LimitNOFILE)",
    errno.ENOSPC: "raise the mount or namespace limit (sysctl fs.mount-max, user.max_net_namespaces)",
    errno.EROFS: "the daemon needs a writable /proc/sys and /run",
}


@contextmanager
def wrap_errors(operation: str, network_id: str, hints: Mapping[int, str] | None = None) -> Generator[None]:
    """Convert an OSError to a NetworkError. `hints` maps errno values to suggested fixes."""
    try:
        yield
    except OSError as error:
        raise network_error(operation, network_id, error, hints) from error


def network_error(
    operation: str, network_id: str, error: OSError, hints: Mapping[int, str] | None = None
) -> NetworkError:
    """Build the NetworkError for a failed `operation`."""
    code = error.errno or 0
    where = f" of network {network_id}" if network_id else ""
    hint = (hints or {}).get(code) or DEFAULT_HINTS.get(code, "")
    return NetworkError(
        f"cannot {operation}{where}: {error.strerror or error}" + (f"; {hint}" if hint else "")
    )


def missing_error(operation: str, network_id: str, missing: str) -> NetworkError:
    """Build the error for a missing namespace or device that `ensure` should have created."""
    return NetworkError(
        f"cannot {operation} of network {network_id}: its {missing} does not exist on this node; the "
        "next reconciliation recreates it"
    )


def check_owner(alias: str, network_id: str, path: str) -> None:
    """Raise NetworkError unless the loopback `alias` shows that the namespace belongs to `network_id`."""
    owner = naming.parse_network_alias(alias)
    owner_id = owner.network_id if owner else "an unknown owner"
    if owner_id != network_id:
        raise NetworkError(
            f"cannot use the namespace {path} for network {network_id}: it belongs to {owner_id}; "
            "rename or remove it (`ip netns delete`)"
        )


def vxlan_hints(link: Link) -> dict[int, str]:
    """Return suggested fixes, by errno, for a failure to create a VXLAN device."""
    return {
        errno.EOPNOTSUPP: "the kernel has no VXLAN support: load the module (modprobe vxlan)",
        errno.EEXIST: f"another VXLAN device on this node uses VNI {link.vni} on port {link.port}: remove it "
        "(`ip -d link show type vxlan`), or give the network a different VNI",
        errno.EADDRINUSE: f"UDP port {link.port} is in use by another program or by a VXLAN device with "
        "different settings: free it, or use a different data path port for the cluster",
        errno.EAFNOSUPPORT: "the kernel does not support the address family of this node's data path address",
    }


BRIDGE_HINTS = {errno.EOPNOTSUPP: "the kernel has no bridge support: load the module (modprobe bridge)"}
VETH_HINTS = {errno.EOPNOTSUPP: "the kernel has no veth support: load the module (modprobe veth)"}
NO_IPV6_HINT = "IPv6 is disabled on this node: enable it, or create the network without IPv6"
ADDRESS_HINTS = {
    errno.EACCES: NO_IPV6_HINT,
    errno.EOPNOTSUPP: NO_IPV6_HINT,
    errno.EAFNOSUPPORT: NO_IPV6_HINT,
    errno.EINVAL: "IPv6 requires an MTU of at least 1280 bytes",
    errno.ENODEV: NO_IPV6_HINT,
}
