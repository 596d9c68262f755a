"""ports.Prober: authenticated UDP liveness probes between nodes.

A socket on the node's VXLAN address is read by its own thread, so a node answers even while its event loop is
busy. Keepalives (hellos), which are nearly all of the traffic, go to a second socket on the same port and
queue there until they are collected. Frames have a fixed size unless a probe is padded. They are never
fragmented, and a reply is never larger than its request.
"""

import asyncio
import ctypes
import hashlib
import hmac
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

_HEADER = struct.Struct("!4sBxHQ16s16s")
_MAGIC = b"swp1"
_REQUEST, _REPLY, _HELLO = 1, 2, 3
_MAC_SIZE = 16
MIN_FRAME_SIZE = _HEADER.size + _MAC_SIZE
"""Size of an unpadded frame, in bytes."""
_MAX_FRAME_SIZE = 65535
# linux/in.h, linux/in6.h: never fragment, and ignore the cached path MTU.
_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE = 10, 23, 3
_ECHO = struct.Struct("!Q")
"""Follows a hello's header: the last sequence number received from the peer."""
_TAKEOVER = 1
"""A flag of a hello, in the field that holds a probe's size."""
_HELLO_WINDOW = 1.0
"""Seconds after a peer's last probe or hello during which it is expected to send another hello, or two of
this node's intervals if that is longer.
"""
_READ_BATCH_SIZE, _READ_BATCH_DELAY = 500, 0.02
"""Hellos read per batch, and seconds until the next batch if more are queued.

The limit keeps a flood of forged hellos from starving the event loop.
"""
_MAX_PENDING_ACKS = 10_000
"""Maximum number of acknowledgements kept until they are collected."""
# asm-generic/socket.h. The BPF program selects a socket by frame type (byte 4): the second socket for _HELLO,
# otherwise the first.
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
    """Implements ports.Prober. `host_ns` is the path of the node's underlay namespace."""

    def __init__(self, host_ns: str = PROCESS_NETNS) -> None:
        self._host_ns = host_ns
        self._on_reply: ReplyCallback | None = None
        self._endpoint: _ProbeEndpoint | None = None
        self._other_key = b""
        self._offered_to = frozenset[str]()

    def set_reply_callback(self, on_reply: ReplyCallback) -> None:
        """Set the callback for probe replies."""
        self._on_reply = on_reply

    async def serve(self, local: str, port: int, key: bytes) -> None:
        """Send and answer probes on this address, replacing any previous binding."""
        if self._endpoint is not None and self._endpoint.binding == (local, port, key):
            return
        await self.stop()
        loop = asyncio.get_running_loop()

        def post_reply(peer: str, number: int, size: int) -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._deliver_reply, peer, number, size)

        try:
            sockets = run_in_netns(self._host_ns, _open_sockets, local, port)
        except OSError as error:
            raise NetworkError(
                f"cannot listen for peer probes on {local}, UDP port {port}: {error.strerror}. Failed "
                "nodes will receive traffic until the leader detects the failure. Check what else "
                "uses that port."
            ) from None
        self._endpoint = _ProbeEndpoint(sockets, local, port, key, post_reply)
        self._endpoint.other_key = self._other_key

    def accept_key(self, key: bytes) -> None:
        """Also accept frames with this key (b"" for none), in this and later bindings."""
        self._other_key = key
        if self._endpoint is not None:
            self._endpoint.other_key = key

    def _deliver_reply(self, peer: str, number: int, size: int) -> None:
        if self._on_reply is not None:
            self._on_reply(peer, number, size)

    def send_probe(self, peer: str, number: int, size: int = 0) -> None:
        """Send one probe of `size` bytes (0 for the minimum size), without retransmission."""
        if self._endpoint is not None:
            self._endpoint.send_request(peer, number, size)

    def send_keepalive(self, peer: str, number: int, interval: float = 0.0) -> None:
        """Send a probe that the peer may acknowledge in its next keepalive instead of replying."""
        if self._endpoint is not None:
            flags = _TAKEOVER if peer in self._offered_to else 0
            self._endpoint.send_hello(peer, number, flags, max(_HELLO_WINDOW, 2 * interval))

    def take_keepalive_replies(self) -> Sequence[tuple[str, int, float]]:
        """Return (peer, number, age in seconds) for each keepalive acknowledgement since the last call."""
        return self._endpoint.collect_acks() if self._endpoint is not None else ()

    def offer_takeover(self, peers: frozenset[str]) -> None:
        """See ports.Prober."""
        self._offered_to = peers

    def takeover_offers(self) -> frozenset[str]:
        """See ports.Prober."""
        return frozenset(self._endpoint.offers if self._endpoint else ())

    async def stop(self) -> None:
        """Stop sending and answering probes."""
        endpoint = self._endpoint
        self._endpoint = None
        if endpoint is not None:
            endpoint.cancel_read()
            await asyncio.to_thread(endpoint.close)


def _open_sockets(local: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Return the probe socket and the hello socket, bound to the same port."""
    probe_socket = _socket(local)
    try:
        probe_socket.bind((local, port))  # before SO_REUSEPORT, so that it fails if the port is in use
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
    """The two sockets, and the thread that reads the probe socket. `on_reply` is called on that thread."""

    def __init__(
        self,
        sockets: tuple[socket.socket, socket.socket],
        local: str,
        port: int,
        key: bytes,
        on_reply: ReplyCallback,
    ) -> None:
        self.binding = (local, port, key)
        self.other_key = b""
        self.offers = set[str]()
        self._socket, self._hello_socket = sockets
        self._local = _packed(local)
        self._port = port
        self._key = key
        self._on_reply = on_reply
        self._peers: dict[bytes, str] = {}
        self._last_received: dict[bytes, tuple[int, float]] = {}
        """By peer: the number in its last probe or hello, and the monotonic time of receipt."""
        self._acks = deque[tuple[str, int, float]](maxlen=_MAX_PENDING_ACKS)
        """(peer, number, wall clock time) for each acknowledgement received in a hello."""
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

    def send_hello(self, peer: str, number: int, flags: int, window: float) -> None:
        raw = _packed(peer)
        echo, received_at = self._last_received.get(raw, (0, -inf))
        if time.monotonic() - received_at > window:
            self.send_request(peer, number, 0)
            return
        self._peers[raw] = peer
        header = _HEADER.pack(_MAGIC, _HELLO, flags, number, self._local, raw) + _ECHO.pack(echo)
        self._send(header + _mac(self._key, header), (peer, self._port))

    def collect_acks(self) -> list[tuple[str, int, float]]:
        self._read_hellos()
        acks = list(self._acks)
        now = time.time()
        self._acks.clear()
        return [(peer, number, max(0.0, now - at)) for peer, number, at in acks]

    def _read_hellos(self) -> None:
        self.cancel_read()
        for _ in range(_READ_BATCH_SIZE):
            try:
                frame, ancillary, _, _ = self._hello_socket.recvmsg(_MAX_FRAME_SIZE, 64)
            except OSError:  # usually EAGAIN
                return
            self._handle_hello(frame, ancillary)
        self._read_timer = asyncio.get_running_loop().call_later(_READ_BATCH_DELAY, self._read_hellos)

    def cancel_read(self) -> None:
        """Cancel the scheduled read of the next batch of hellos."""
        if self._read_timer is not None:
            self._read_timer.cancel()
            self._read_timer = None

    def _handle_hello(self, frame: bytes, ancillary: list[tuple[int, int, bytes]]) -> None:
        header = frame[:-_MAC_SIZE]
        tag = frame[-_MAC_SIZE:]
        if len(header) != _HEADER.size + _ECHO.size or not self._is_authentic(header, tag):
            return
        magic, _, flags, number, source, target = _HEADER.unpack_from(header)
        if magic == _MAGIC and target == self._local and source in self._peers:
            self._last_received[source] = number, time.monotonic()
            if flags & _TAKEOVER:
                self.offers.add(self._peers[source])
            else:
                self.offers.discard(self._peers[source])
            [(_, _, stamp)] = ancillary
            seconds, nanoseconds = struct.unpack("@ll", stamp)
            [echo] = _ECHO.unpack_from(header, _HEADER.size)
            self._acks.append((self._peers[source], echo, seconds + nanoseconds / 1e9))

    def _is_authentic(self, header: bytes, tag: bytes) -> bool:
        return any(key and hmac.compare_digest(_mac(key, header), tag) for key in (self._key, self.other_key))

    def _send(self, frame: bytes, to: tuple[str, int]) -> None:
        # No route, frame too large or buffer full: the probe counts as lost, which is a valid result.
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
        header = frame[: _HEADER.size]
        tag = frame[_HEADER.size : MIN_FRAME_SIZE]
        if not self._is_authentic(header, tag):
            return
        _, kind, size, number, requester, responder = _HEADER.unpack(header)
        if kind == _REQUEST and responder == self._local and len(frame) == size:
            self._last_received[requester] = number, time.monotonic()
            reply = _HEADER.pack(_MAGIC, _REPLY, size, number, requester, responder)
            self._send(reply + _mac(self._key, reply), sender)
        elif kind == _REPLY and requester == self._local and responder in self._peers:
            self._on_reply(self._peers[responder], number, size)

    def close(self) -> None:
        """Stop the thread and close the sockets."""
        self._stop_writer.close()
        self._thread.join()
        self._stop_reader.close()
        self._socket.close()
        self._hello_socket.close()
