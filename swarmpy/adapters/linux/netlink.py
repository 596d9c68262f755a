"""Netlink codec and blocking socket, for all protocol families.

This module frames messages and attributes; callers define the payloads. It serves the work that pyroute2
(iproute.py) does not suit:

- Bulk transfers. A thousand entries take milliseconds as bytes and seconds as pyroute2 objects.
- Batches that a crash must not split. The kernel processes all messages of one `send` before it returns, even
  if the process is killed meanwhile. It does not roll back: a rejected message does not stop the others.
- A container's start path, where pyroute2's cost of about a millisecond per request adds up.
- What every node does while idle, because importing pyroute2 costs 7 MiB.
"""

import errno
import os
import socket
import struct
import sys
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from swarmpy.ports import NetworkError

# Protocol families (NETLINK_*)
ROUTE, SOCK_DIAG, XFRM, NETFILTER, GENERIC = 0, 4, 6, 12, 16
# Header flags (NLM_F_*)
REQUEST, ACK, DUMP = 0x1, 0x4, 0x300
REPLACE, EXCL, CREATE = 0x100, 0x200, 0x400
_DUMP_INTR, _ACK_TLVS = 0x10, 0x200
# Control messages (NLMSG_*)
_ERROR, _DONE = 2, 3
# Socket options
SOL_NETLINK = 270
_CAP_ACK, _EXT_ACK, _SO_RCVBUFFORCE = 10, 11, 33

_HEADER = struct.Struct("=IHHII")
"""struct nlmsghdr: length, type, flags, sequence number, port id."""
ATTRIBUTE_HEADER = struct.Struct("=HH")
"""struct nlattr: length, type."""
_NLA_F_NESTED, _NLA_TYPE_MASK = 0x8000, 0x3FFF
_NLMSGERR_ATTR_MSG = 1

_BATCH_SIZE = 200
"""Messages per `send`. Their ACKs fit the receive buffer even if it could not be enlarged."""
_RECEIVE_BUFFER = 4 << 20
_READ_SIZE = 120 << 10
"""The kernel splits a dump into datagrams of 32 KiB. From 128 KiB, malloc would map memory for each read."""
_TIMEOUT = 10.0
"""Seconds. Replies are already queued when `send` returns, so this expires only if something is broken."""
_DUMP_ATTEMPTS = 20
_READ_OPERATION = "read the kernel's network tables"


class NetlinkError(OSError, NetworkError):
    """A netlink request failed.

    Callers can handle it by `errno`, or let it propagate through a port as a NetworkError. `strerror`
    includes the kernel's extended ACK message, if there is one.
    """

    def __init__(self, code: int, operation: str, detail: str = "") -> None:
        super().__init__(code, os.strerror(code) + (f" ({detail})" if detail else ""))
        self._operation = operation

    def __str__(self) -> str:
        return f"cannot {self._operation}: {self.strerror}"


class Message(NamedTuple):
    """A request. The socket adds the header and sets NLM_F_REQUEST."""

    kind: int
    flags: int
    body: bytes


# ---------------------------------------------------------------- encoding


def attribute(kind: int, payload: bytes) -> bytes:
    """Encode an attribute, padded to four bytes."""
    return ATTRIBUTE_HEADER.pack(len(payload) + 4, kind) + payload + bytes(-len(payload) % 4)


def nested(kind: int, *children: bytes) -> bytes:
    """Encode an attribute that contains other attributes."""
    return attribute(kind | _NLA_F_NESTED, b"".join(children))


def string(kind: int, value: str) -> bytes:
    """Encode a NUL-terminated string attribute."""
    return attribute(kind, value.encode() + b"\0")


def u32(kind: int, value: int) -> bytes:
    """Encode a 32-bit attribute in host byte order."""
    return attribute(kind, value.to_bytes(4, sys.byteorder))


# ---------------------------------------------------------------- decoding


def iter_messages(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield (type, flags, sequence number, body) for each message in a datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        size, kind, flags, sequence, _ = _HEADER.unpack_from(data, offset)
        if size < _HEADER.size:
            return
        yield kind, flags, sequence, data[offset + _HEADER.size : offset + size]
        offset += (size + 3) & ~3


def iter_attributes(data: bytes, offset: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield (type, payload) for each attribute, starting at `offset`."""
    while offset + 4 <= len(data):
        size, kind = ATTRIBUTE_HEADER.unpack_from(data, offset)
        if size < 4:
            return
        yield kind & _NLA_TYPE_MASK, data[offset + 4 : offset + size]
        offset += (size + 3) & ~3


def attributes(data: bytes, offset: int = 0) -> dict[int, bytes]:
    """Return attribute payloads by type. If a type repeats, the last one wins."""
    return dict(iter_attributes(data, offset))


def read_string(payload: bytes) -> str:
    """Decode a string attribute."""
    return payload.rstrip(b"\0").decode(errors="replace")


def read_uint(payload: bytes | None) -> int:
    """Decode an unsigned attribute of any width in host byte order. A missing attribute is 0."""
    return int.from_bytes(payload or b"", sys.byteorder)


def _read_error(kind: int, flags: int, body: bytes, operation: str) -> NetlinkError | None:
    """Decode NLMSG_ERROR or NLMSG_DONE. Return None if it reports success."""
    code = -int.from_bytes(body[:4], sys.byteorder, signed=True)
    if code == 0:
        return None
    # NLMSG_ERROR echoes the request's header after the code (but not its body: NETLINK_CAP_ACK).
    offset = 4 + (_HEADER.size if kind == _ERROR else 0)
    extended = attributes(body, offset) if flags & _ACK_TLVS else {}
    return NetlinkError(code, operation, read_string(extended.get(_NLMSGERR_ATTR_MSG, b"")))


# ---------------------------------------------------------------- sockets


def open_socket(family: int, flags: int = 0) -> socket.socket:
    """Open a bare netlink socket in the calling thread's network namespace. `flags` are SOCK_* flags."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | flags, family)


class Netlink:
    """A blocking request socket. It stays in the namespace it was opened in, even if the thread leaves.

    Failed requests raise NetlinkError. `ignore` lists errno values that do not count as failures.
    """

    def __init__(self, family: int = ROUTE) -> None:
        self._socket = open_socket(family, socket.SOCK_NONBLOCK)
        self._sequence = 0
        self._socket.setsockopt(SOL_NETLINK, _CAP_ACK, 1)
        self._socket.setsockopt(SOL_NETLINK, _EXT_ACK, 1)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER)
        except OSError:  # needs CAP_NET_ADMIN in the initial user namespace
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)

    def __enter__(self) -> Netlink:
        return self

    def __exit__(self, *exc: object) -> None:
        self._socket.close()

    def get(self, kind: int, body: bytes, *, ignore: Collection[int] = ()) -> bytes | None:
        """Request one object. Return the reply's body, or None after an ignored error."""
        self._send([Message(kind, 0, body)])
        reply, flags, payload = next(self._replies())
        if reply != _ERROR:
            return payload
        error = _read_error(reply, flags, payload, _READ_OPERATION)
        if error and error.errno not in ignore:
            raise error
        return None

    def dump(
        self, kind: int, body: bytes, *, ignore: Collection[int] = (), best_effort: bool = False
    ) -> list[bytes]:
        """Return the bodies of all replies to a dump request.

        A dump that a concurrent change interrupts is restarted. If all attempts are interrupted, raise
        NetworkError or, with `best_effort`, return the last result.
        """
        for _ in range(_DUMP_ATTEMPTS):
            bodies, consistent = self._dump_once(kind, body, ignore)
            if consistent:
                return bodies
        if best_effort:
            return bodies
        raise NetworkError(
            "cannot read the kernel's network tables: concurrent changes interrupted every netlink "
            "dump; try again"
        )

    def execute(
        self,
        messages: Sequence[Message],
        operation: str = "complete a netlink request",
        *,
        ignore: Collection[int] = (),
    ) -> None:
        """Send all messages, then raise the first error. Its message starts with "cannot `operation`"."""
        for error in self.bulk(
            [message._replace(flags=message.flags | ACK) for message in messages], operation
        ):
            if error.errno not in ignore:
                raise error

    def bulk(
        self, messages: Sequence[Message], operation: str = "complete a netlink request"
    ) -> list[NetlinkError]:
        """Send all messages in batches, and return the errors of those that the kernel rejected, in order."""
        errors: list[NetlinkError] = []
        for start in range(0, len(messages), _BATCH_SIZE):
            errors += self._send_batch(messages[start : start + _BATCH_SIZE], operation)
        return errors

    def _send_batch(self, messages: Sequence[Message], operation: str) -> list[NetlinkError]:
        """Send the messages together, and return the kernel's errors.

        The kernel always reports errors and replies in order, so only the last message needs an ACK.
        """
        first = self._sequence + 1
        last = messages[-1]
        self._send([*messages[:-1], last._replace(flags=last.flags | ACK)])
        errors: list[NetlinkError] = []
        while True:
            for reply, flags, sequence, payload in self._receive():
                if reply != _ERROR or sequence < first:
                    continue
                if error := _read_error(reply, flags, payload, operation):
                    errors.append(error)
                if sequence == self._sequence:
                    return errors

    def _dump_once(self, kind: int, body: bytes, ignore: Collection[int]) -> tuple[list[bytes], bool]:
        """Return the bodies, and whether they are a consistent snapshot."""
        self._send([Message(kind, DUMP, body)])
        bodies: list[bytes] = []
        all_flags = 0
        for reply, flags, payload in self._replies():
            all_flags |= flags
            if reply in (_ERROR, _DONE):
                break
            bodies.append(payload)
        error = _read_error(reply, flags, payload, _READ_OPERATION)
        if error is None or error.errno in ignore:
            return bodies, not all_flags & _DUMP_INTR
        if error.errno == errno.EINTR:
            return bodies, False
        raise error

    def _send(self, messages: Sequence[Message]) -> None:
        parts: list[bytes] = []
        for kind, flags, body in messages:
            self._sequence += 1
            header = _HEADER.pack(_HEADER.size + len(body), kind, flags | REQUEST, self._sequence, 0)
            parts += (header, body, bytes(-len(body) % 4))
        self._socket.send(b"".join(parts))

    def _replies(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield (type, flags, body) of the replies to the last message sent, until the caller stops."""
        while True:
            for kind, flags, sequence, body in self._receive():
                if sequence == self._sequence:
                    yield kind, flags, body

    def _receive(self) -> Iterator[tuple[int, int, int, bytes]]:
        try:
            try:
                return iter_messages(self._socket.recv(_READ_SIZE))
            except BlockingIOError:
                self._socket.settimeout(_TIMEOUT)  # only now, because it adds a poll to every call
                return iter_messages(self._socket.recv(_READ_SIZE))
        except OSError as error:  # ENOBUFS if a reply was dropped; a socket timeout has no errno
            raise NetlinkError(error.errno or errno.ETIMEDOUT, "read a netlink reply") from None
