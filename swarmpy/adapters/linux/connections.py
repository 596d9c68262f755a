"""ports.Connections with sock_diag: aborts TCP connections, so that their programs get an error at once."""

import asyncio
import errno
import socket
import struct
from collections.abc import Collection, Iterator
from ipaddress import ip_address
from typing import NamedTuple

from swarmpy.adapters.linux import conntrack, foreign_sockets, ip_config, netlink, sock_diag
from swarmpy.adapters.linux.netlink import Message, Netlink, NetlinkError
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import NetworkError

_WAITING = sum(1 << state for state in (1, 2, 4, 5))
"""ESTABLISHED, SYN_SENT, FIN_WAIT1 and FIN_WAIT2: the states in which a program may wait for its peer."""
_REPLY = struct.Struct("=4x48s16xI")
"""struct inet_diag_msg: the socket's identity, and its inode."""
_IDENTITY = struct.Struct("!HH16s16s12x")
"""struct inet_diag_sockid: the local and remote port, and the local and remote address."""


class _Socket(NamedTuple):
    ends: conntrack.Ends
    inode: int
    destroy: Message


class KernelConnections:
    """Implements ports.Connections."""

    async def abort(self, sandbox: str, addresses: Collection[str]) -> int:
        """Abort the sandbox's connections with `addresses`, and return how many its programs held."""
        return await asyncio.to_thread(run_in_netns, sandbox, abort, addresses)


def abort(addresses: Collection[str], *, through_vips: bool = True) -> int:
    """Do the same in the calling thread's namespace. Blocks, and raises NetworkError."""
    peers = {str(ip_address(one)) for one in addresses}
    with Netlink(netlink.SOCK_DIAG) as diag:
        sockets = list(_dump(diag))
        translated = conntrack.connections_to(peers) if sockets and through_vips else set()
        doomed = [one for one in sockets if one.ends.target in peers or one.ends in translated]
        _destroy(diag, doomed)
    return sum(1 for one in doomed if one.inode)  # a closed socket that lingers has none


def abort_accepted(ports: Collection[int]) -> None:
    """Abort the connections to these ports of the calling thread's namespace. Raises NetworkError."""
    with Netlink(netlink.SOCK_DIAG) as diag:
        _destroy(diag, [one for one in _dump(diag) if one.ends.source_port in ports])


def _destroy(diag: Netlink, doomed: Collection[_Socket]) -> None:
    try:
        diag.execute(
            [one.destroy for one in doomed], "abort connections", ignore=(errno.ENOENT, errno.ESTALE)
        )
    except NetlinkError as error:
        if error.errno != errno.EOPNOTSUPP:  # a kernel without CONFIG_INET_DIAG_DESTROY
            raise
        _disconnect({one.inode for one in doomed})


def _disconnect(inodes: set[int]) -> None:
    try:
        foreign_sockets.disconnect(inodes)
    except OSError as error:
        raise NetworkError(f"cannot abort connections: {error.strerror}") from error


def _dump(diag: Netlink) -> Iterator[_Socket]:
    for family in ip_config.families():
        request = sock_diag.request(family, socket.IPPROTO_TCP, _WAITING)
        for reply in diag.dump(sock_diag.BY_FAMILY, request, best_effort=True):
            identity, inode = _REPLY.unpack_from(reply)
            local_port, remote_port, *packed = _IDENTITY.unpack(identity)
            local, remote = (sock_diag.format_address(family, one) for one in packed)
            destroy = Message(
                sock_diag.DESTROY, 0, sock_diag.request(family, socket.IPPROTO_TCP, _WAITING, identity)
            )
            yield _Socket(conntrack.Ends(local, local_port, remote, remote_port), inode, destroy)
