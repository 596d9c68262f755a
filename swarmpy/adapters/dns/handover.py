"""The socket handover protocol between the daemon and the standby DNS server.

Requests and replies travel over a SOCK_SEQPACKET Unix socket, with file descriptors attached.
"""

import os
import socket
from collections.abc import Sequence
from typing import Literal

import msgspec

from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.model import codec

MAX_MESSAGE_SIZE = 1 << 17
"""Maximum message size in bytes, enough to list a few thousand networks."""
MAX_SOCKETS = 64
"""Maximum sockets attached to a message; a network has two per address."""
REPLY_TIMEOUT = 3.0
"""Reply timeout, in seconds. A request normally takes a millisecond."""


class Binding(msgspec.Struct, frozen=True):
    """Where a network's DNS server is bound: its namespace and addresses."""

    network_id: str
    namespace_id: tuple[int, int] = msgspec.field(name="space")
    addresses: tuple[str, ...]


class Request(msgspec.Struct, frozen=True):
    """A request from the daemon.

    - `hold`: keep the attached sockets, and with `serve` also answer queries on them.
    - `take`: stop answering on a network's sockets and send them to the daemon.
    - `drop`: close a network's sockets.
    - `list`: list the networks held.
    - `end`: close all sockets and exit.
    """

    action: Literal["hold", "take", "drop", "list", "end"] = msgspec.field(name="what")
    binding: Binding | None = msgspec.field(default=None, name="held")
    network_id: str = ""
    serve: bool = False


class Reply(msgspec.Struct, frozen=True):
    """A reply from the standby server, with its version and the networks that it holds."""

    version: str = ""
    networks: tuple[Binding, ...] = ()


def listen(path: str) -> socket.socket:
    """Return a socket listening at `path`, atomically replacing any existing one."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    temp_path = f"{path}.{os.getpid()}"
    try:
        sock.bind(temp_path)
        sock.listen(8)
        os.rename(temp_path, path)
    except BaseException:
        sock.close()
        raise
    return sock


def send(connection: socket.socket, message: Request | Reply, pairs: Sequence[ListenSockets] = ()) -> None:
    """Send a message with the sockets in `pairs` attached. Raise `OSError` on failure."""
    descriptors = [item.fileno() for pair in pairs for item in (pair.udp, pair.tcp)]
    socket.send_fds(connection, [codec.encode(message)], descriptors)


def receive(connection: socket.socket) -> tuple[bytes, list[socket.socket]]:
    """Return a message and its attached sockets; b"" if the peer has closed. Raise `OSError` on failure."""
    data, descriptors, _, _ = socket.recv_fds(
        connection, MAX_MESSAGE_SIZE, MAX_SOCKETS, socket.MSG_CMSG_CLOEXEC
    )
    return data, [socket.socket(fileno=descriptor) for descriptor in descriptors]


def pair_sockets(addresses: Sequence[str], sockets: Sequence[socket.socket]) -> list[ListenSockets]:
    """Group received sockets into UDP/TCP pairs. If the count is wrong, close all and raise `OSError`."""
    if len(sockets) != 2 * len(addresses):
        for item in sockets:
            item.close()
        raise OSError(f"received {len(sockets)} sockets for {len(addresses)} addresses")
    for item in sockets:
        item.setblocking(False)
    return [
        ListenSockets(address, *sockets[2 * index : 2 * index + 2]) for index, address in enumerate(addresses)
    ]
