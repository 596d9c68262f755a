"""What the daemon and its stand-in say to each other: calls and replies, with open sockets beside them.

What belongs here: the messages, and carrying them over a local socket that keeps them apart. What does not:
what either does (supervisor.py is the daemon's side, standby.py the other).
"""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from typing import Literal

import msgspec

from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.model import codec

MAX_MESSAGE_SIZE = 1 << 17
"""Bytes of a message: the list of some thousand networks."""
MAX_SOCKETS = 64
"""Sockets beside one message: two for each address of a network."""
REPLY_TIMEOUT = 3.0
"""Seconds until an answer is there; each takes a millisecond."""


class Binding(msgspec.Struct, frozen=True):
    """A network's name server: the identity of its namespace, and where it is bound there."""

    network_id: str
    namespace_id: tuple[int, int] = msgspec.field(name="space")
    addresses: tuple[str, ...]


class Request(msgspec.Struct, frozen=True):
    """What the daemon asks. `hold`: keep these sockets (`serve`: and answer there). `take`: give them to me,
    and answer there no longer. `drop`: close them. `list`: which there are. `end`: close all, and end."""

    action: Literal["hold", "take", "drop", "list", "end"] = msgspec.field(name="what")
    binding: Binding | None = msgspec.field(default=None, name="held")
    network_id: str = ""
    serve: bool = False


class Reply(msgspec.Struct, frozen=True):
    """`version` is that of the program that answers; `networks` those that it holds."""

    version: str = ""
    networks: tuple[Binding, ...] = ()


def listen(path: str) -> socket.socket:
    """A socket at the path, in place of what is there."""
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
    """Raises OSError."""
    descriptors = [item.fileno() for pair in pairs for item in (pair.udp, pair.tcp)]
    socket.send_fds(connection, [codec.encode(message)], descriptors)


def receive(connection: socket.socket) -> tuple[bytes, list[socket.socket]]:
    """A message and the sockets beside it; b"" where the other side has gone. Raises OSError."""
    data, descriptors, _, _ = socket.recv_fds(
        connection, MAX_MESSAGE_SIZE, MAX_SOCKETS, socket.MSG_CMSG_CLOEXEC
    )
    return data, [socket.socket(fileno=descriptor) for descriptor in descriptors]


def pair_sockets(addresses: Sequence[str], sockets: Sequence[socket.socket]) -> list[ListenSockets]:
    """The pairs again. Raises OSError, with all closed, where they are not complete."""
    if len(sockets) != 2 * len(addresses):
        for item in sockets:
            item.close()
        raise OSError(f"{len(sockets)} sockets for {len(addresses)} addresses")
    for item in sockets:
        item.setblocking(False)
    return [
        ListenSockets(address, *sockets[2 * index : 2 * index + 2]) for index, address in enumerate(addresses)
    ]
