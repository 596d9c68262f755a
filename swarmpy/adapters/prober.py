"""ports.Prober over UDP: sealed questions to other nodes, and answers to theirs.

A socket at the node's VXLAN address, and a thread that reads it: a node whose event loop is busy for a moment
still answers. Greetings, which nearly all frames are, have a socket of their own at the same port: they wait
there until they are asked for. Frames have one size unless a question is asked to be wider; nothing fragments
them, and no answer is larger than its question. What does not belong here: whom to ask, what silence means
(plan/agent/network/probes).
"""

from __future__ import annotations

import asyncio
import ctypes
import hashlib
import hmac
import logging
import selectors
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from math import inf

from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.ports import NetworkError, ReplyCallback

logger = logging.getLogger(__name__)

_HEADER = struct.Struct("!4sBxHQ16s16s")
_MAGIC = b"swp1"
_REQUEST, _REPLY, _HELLO = 1, 2, 3
_MAC_SIZE = 16
MIN_FRAME_SIZE = _HEADER.size + _MAC_SIZE
"""Bytes of a frame that is not asked to be wider."""
_MAX_FRAME_SIZE = 65535
# linux/in.h, linux/in6.h: neither fragment nor believe a path MTU that somebody told.
_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE = 10, 23, 3
_ECHO = struct.Struct("!Q")
"""In a greeting, behind its head: the last number that came from the other."""
_HELLO_WINDOW = 1.0
"""Seconds for which a peer that asked or greeted is thought to greet again."""
_READ_BATCH_SIZE, _READ_BATCH_DELAY = 500, 0.02
"""Greetings that are read at once, and the seconds until the next ones where more are there: anybody may send
forged ones, faster than they can be read, and the event loop has other things to do."""
_MAX_PENDING_ACKS = 10_000
"""Answers that are kept until they are asked for."""
# asm-generic/socket.h; the socket of a port is chosen by the kind of the frame, its fifth byte: BPF for
# "load byte 4; is it _GREETING? take the second; else the first"
_SO_ATTACH_REUSEPORT_CBPF, _SO_TIMESTAMPNS = 51, 35
_REUSEPORT_FILTER = struct.pack(
    "=HBBIHBBIHBBIHBBI", 0x30, 0, 0, 4, 0x15, 0, 1, _HELLO, 6, 0, 0, 1, 6, 0, 0, 0
)


@lru_cache(maxsize=1024)
def _packed(address: str) -> bytes:
    found = ip_address(address)
    return found.packed if isinstance(found, IPv6Address) else bytes(10) + b"\xff\xff" + found.packed


def _mac(key: bytes, header: bytes) -> bytes:
    return hashlib.blake2b(header, key=key, digest_size=_MAC_SIZE).digest()


class UdpProber:
    """ports.Prober. `home` is the namespace of the node's underlay."""

    def __init__(self, host_ns: str = PROCESS_NETNS) -> None:
        self._host_ns = host_ns
        self._on_reply: ReplyCallback | None = None
        self._endpoint: _ProbeEndpoint | None = None

    def set_reply_callback(self, on_reply: ReplyCallback) -> None:
        """Tell of answers from now on."""
        self._on_reply = on_reply

    async def serve(self, local: str, port: int, key: bytes) -> None:
        """Ask and answer at this address; whatever was served before ends."""
        if self._endpoint is not None and self._endpoint.binding == (local, port, key):
            return
        await self.stop()
        loop = asyncio.get_running_loop()

        def post_reply(peer: str, number: int, size: int) -> None:
            with suppress(RuntimeError):  # the loop is closed: nobody waits any more
                loop.call_soon_threadsafe(self._deliver_reply, peer, number, size)

        try:
            sockets = run_in_netns(self._host_ns, _open_sockets, local, port)
        except OSError as error:
            raise NetworkError(
                f"questions of other nodes cannot be answered at {local}, UDP port {port}: {error.strerror}; "
                "nodes that die stay in traffic until the leader misses them; what else uses that port?"
            ) from None
        self._endpoint = _ProbeEndpoint(sockets, local, port, key, post_reply)

    def _deliver_reply(self, peer: str, number: int, size: int) -> None:
        if self._on_reply is not None:
            self._on_reply(peer, number, size)

    def send_probe(self, peer: str, number: int, size: int = 0) -> None:
        """Send one question, as a datagram of `size` bytes (0: a small one). What is lost is lost."""
        if self._endpoint is not None:
            self._endpoint.send_request(peer, number, size)

    def send_keepalive(self, peer: str, number: int) -> None:
        """Ask, but be content with an answer that comes with the peer's next greeting."""
        if self._endpoint is not None:
            self._endpoint.send_hello(peer, number)

    def take_keepalive_replies(self) -> Sequence[tuple[str, int, float]]:
        """(peer, number, seconds ago) of the answers that came with greetings since the last call."""
        return self._endpoint.collect_acks() if self._endpoint is not None else ()

    async def stop(self) -> None:
        """Neither ask nor answer any more."""
        endpoint, self._endpoint = self._endpoint, None
        if endpoint is not None:
            endpoint.cancel_read()
            await asyncio.to_thread(endpoint.close)


def _open_sockets(local: str, port: int) -> tuple[socket.socket, socket.socket]:
    """For questions and answers, and for greetings."""
    probe_socket = _socket(local)
    try:
        probe_socket.bind((local, port))  # alone: nobody else has the port
        probe_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        hello_socket = _socket(local)
        try:
            hello_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            hello_socket.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
            hello_socket.bind((local, port))
            bpf = ctypes.create_string_buffer(_REUSEPORT_FILTER, len(_REUSEPORT_FILTER))
            program = struct.pack("@HP", len(_REUSEPORT_FILTER) // 8, ctypes.addressof(bpf))
            probe_socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, program)
        except BaseException:
            hello_socket.close()
            raise
    except BaseException:
        probe_socket.close()
        raise
    return probe_socket, hello_socket


def _socket(local: str) -> socket.socket:
    ipv6 = ":" in local
    sock = socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
    sock.setblocking(False)
    if ipv6:
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
    return sock


class _ProbeEndpoint:
    """The sockets, and the thread of the first. `tell` is called in the thread."""

    def __init__(
        self,
        sockets: tuple[socket.socket, socket.socket],
        local: str,
        port: int,
        key: bytes,
        on_reply: ReplyCallback,
    ) -> None:
        self.binding = (local, port, key)
        self._socket, self._hello_socket = sockets
        self._local, self._port, self._key, self._on_reply = _packed(local), port, key, on_reply
        self._peers: dict[bytes, str] = {}
        self._last_received: dict[bytes, tuple[int, float]] = {}
        """What others asked or greeted with last, and when."""
        self._acks = deque[tuple[str, int, float]](maxlen=_MAX_PENDING_ACKS)
        """(peer, number, time of day) of answers that came with greetings."""
        self._read_timer: asyncio.TimerHandle | None = None
        self._stop_reader, self._stop_writer = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="prober", daemon=True)
        self._thread.start()

    def send_request(self, peer: str, number: int, size: int) -> None:
        try:
            raw = _packed(peer)
        except ValueError:
            return
        self._peers[raw] = peer
        size = min(max(size, MIN_FRAME_SIZE), _MAX_FRAME_SIZE)
        header = _HEADER.pack(_MAGIC, _REQUEST, size, number, self._local, raw)
        self._send(header + _mac(self._key, header) + bytes(size - MIN_FRAME_SIZE), (peer, self._port))

    def send_hello(self, peer: str, number: int) -> None:
        raw = _packed(peer)
        echo, received_at = self._last_received.get(raw, (0, -inf))
        if time.monotonic() - received_at > _HELLO_WINDOW:
            self.send_request(peer, number, 0)
            return
        self._peers[raw] = peer
        header = _HEADER.pack(_MAGIC, _HELLO, 0, number, self._local, raw) + _ECHO.pack(echo)
        self._send(header + _mac(self._key, header), (peer, self._port))

    def collect_acks(self) -> list[tuple[str, int, float]]:
        self._read_hellos()
        acks, now = list(self._acks), time.time()
        self._acks.clear()
        return [(peer, number, max(0.0, now - at)) for peer, number, at in acks]

    def _read_hellos(self) -> None:
        self.cancel_read()
        for _ in range(_READ_BATCH_SIZE):
            try:
                frame, ancillary, _, _ = self._hello_socket.recvmsg(_MAX_FRAME_SIZE, 64)
            except OSError:  # nothing more, mostly
                return
            self._handle_hello(frame, ancillary)
        self._read_timer = asyncio.get_running_loop().call_later(_READ_BATCH_DELAY, self._read_hellos)

    def cancel_read(self) -> None:
        """Read no greetings until somebody asks."""
        if self._read_timer is not None:
            self._read_timer.cancel()
            self._read_timer = None

    def _handle_hello(self, frame: bytes, ancillary: list[tuple[int, int, bytes]]) -> None:
        header, tag = frame[:-_MAC_SIZE], frame[-_MAC_SIZE:]
        if len(header) != _HEADER.size + _ECHO.size or not hmac.compare_digest(_mac(self._key, header), tag):
            return
        magic, _, _, number, source, target = _HEADER.unpack_from(header)
        if magic == _MAGIC and target == self._local and source in self._peers:
            self._last_received[source] = number, time.monotonic()
            [(_, _, stamp)] = ancillary
            seconds, nanoseconds = struct.unpack("@ll", stamp)
            [echo] = _ECHO.unpack_from(header, _HEADER.size)
            self._acks.append((self._peers[source], echo, seconds + nanoseconds / 1e9))

    def _send(self, frame: bytes, to: tuple[str, int]) -> None:
        # No way, too wide, a full buffer: the question is lost, and that is what is to be found out.
        with suppress(OSError):
            self._socket.sendto(frame, socket.MSG_DONTWAIT, to)

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            selector.register(self._stop_reader, selectors.EVENT_READ)
            while True:
                for key, _ in selector.select():
                    if key.fileobj is self._stop_reader:
                        return
                    try:
                        frame, sender = self._socket.recvfrom(_MAX_FRAME_SIZE)
                    except OSError:
                        continue
                    self._handle_frame(frame, sender)

    def _handle_frame(self, frame: bytes, sender: tuple[str, int]) -> None:
        if len(frame) < MIN_FRAME_SIZE or not frame.startswith(_MAGIC):
            return
        header, tag = frame[: _HEADER.size], frame[_HEADER.size : MIN_FRAME_SIZE]
        if not hmac.compare_digest(_mac(self._key, header), tag):
            return
        _, kind, size, number, requester, responder = _HEADER.unpack(header)
        if kind == _REQUEST and responder == self._local and len(frame) == size:
            self._last_received[requester] = number, time.monotonic()
            reply = _HEADER.pack(_MAGIC, _REPLY, size, number, requester, responder)
            self._send(reply + _mac(self._key, reply), sender)
        elif kind == _REPLY and requester == self._local and responder in self._peers:
            self._on_reply(self._peers[responder], number, size)

    def close(self) -> None:
        """End the thread, let the port go."""
        self._stop_writer.close()
        self._thread.join()
        self._stop_reader.close()
        self._socket.close()
        self._hello_socket.close()
