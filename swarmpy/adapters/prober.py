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

from swarmpy.adapters.linux.netns import OWN, inside
from swarmpy.ports import FabricError, Heard

logger = logging.getLogger(__name__)

_HEAD = struct.Struct("!4sBxHQ16s16s")
_MAGIC = b"swp1"
_QUESTION, _ANSWER, _GREETING = 1, 2, 3
_SEAL = 16
LEAST = _HEAD.size + _SEAL
"""Bytes of a frame that is not asked to be wider."""
_MOST = 65535
# linux/in.h, linux/in6.h: neither fragment nor believe a path MTU that somebody told.
_DISCOVER4, _DISCOVER6, _PROBE = 10, 23, 3
_ECHO = struct.Struct("!Q")
"""In a greeting, behind its head: the last number that came from the other."""
_GREETS = 1.0
"""Seconds for which a peer that asked or greeted is thought to greet again."""
_PORTION, _NEXT = 500, 0.02
"""Greetings that are read at once, and the seconds until the next ones where more are there: anybody may send
forged ones, faster than they can be read, and the event loop has other things to do."""
_KEPT = 10_000
"""Answers that are kept until they are asked for."""
# asm-generic/socket.h; the socket of a port is chosen by the kind of the frame, its fifth byte: BPF for
# "load byte 4; is it _GREETING? take the second; else the first"
_CHOOSE, _STAMP = 51, 35
_CHOICE = struct.pack("=HBBIHBBIHBBIHBBI", 0x30, 0, 0, 4, 0x15, 0, 1, _GREETING, 6, 0, 0, 1, 6, 0, 0, 0)


@lru_cache(maxsize=1024)
def _packed(address: str) -> bytes:
    found = ip_address(address)
    return found.packed if isinstance(found, IPv6Address) else bytes(10) + b"\xff\xff" + found.packed


def _seal(key: bytes, head: bytes) -> bytes:
    return hashlib.blake2b(head, key=key, digest_size=_SEAL).digest()


class UdpProber:
    """ports.Prober. `home` is the namespace of the node's underlay."""

    def __init__(self, home: str = OWN) -> None:
        self._home = home
        self._heard: Heard | None = None
        self._reader: _Reader | None = None

    def begin(self, heard: Heard) -> None:
        """Tell of answers from now on."""
        self._heard = heard

    async def serve(self, local: str, port: int, key: bytes) -> None:
        """Ask and answer at this address; whatever was served before ends."""
        if self._reader is not None and self._reader.serves == (local, port, key):
            return
        await self.stop()
        loop = asyncio.get_running_loop()

        def tell(peer: str, number: int, size: int) -> None:
            with suppress(RuntimeError):  # the loop is closed: nobody waits any more
                loop.call_soon_threadsafe(self._tell, peer, number, size)

        try:
            made = inside(self._home, _sockets, local, port)
        except OSError as error:
            raise FabricError(
                f"questions of other nodes cannot be answered at {local}, UDP port {port}: {error.strerror}; "
                "nodes that die stay in traffic until the leader misses them; what else uses that port?"
            ) from None
        self._reader = _Reader(made, local, port, key, tell)

    def _tell(self, peer: str, number: int, size: int) -> None:
        if self._heard is not None:
            self._heard(peer, number, size)

    def ask(self, peer: str, number: int, size: int = 0) -> None:
        """Send one question, as a datagram of `size` bytes (0: a small one). What is lost is lost."""
        if self._reader is not None:
            self._reader.ask(peer, number, size)

    def greet(self, peer: str, number: int) -> None:
        """Ask, but be content with an answer that comes with the peer's next greeting."""
        if self._reader is not None:
            self._reader.greet(peer, number)

    def greeted(self) -> Sequence[tuple[str, int, float]]:
        """(peer, number, seconds ago) of the answers that came with greetings since the last call."""
        return self._reader.greeted() if self._reader is not None else ()

    async def stop(self) -> None:
        """Neither ask nor answer any more."""
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.rest()
            await asyncio.to_thread(reader.close)


def _sockets(local: str, port: int) -> tuple[socket.socket, socket.socket]:
    """For questions and answers, and for greetings."""
    first = _socket(local)
    try:
        first.bind((local, port))  # alone: nobody else has the port
        first.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        second = _socket(local)
        try:
            second.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            second.setsockopt(socket.SOL_SOCKET, _STAMP, 1)
            second.bind((local, port))
            choice = ctypes.create_string_buffer(_CHOICE, len(_CHOICE))
            program = struct.pack("@HP", len(_CHOICE) // 8, ctypes.addressof(choice))
            first.setsockopt(socket.SOL_SOCKET, _CHOOSE, program)
        except BaseException:
            second.close()
            raise
    except BaseException:
        first.close()
        raise
    return first, second


def _socket(local: str) -> socket.socket:
    six = ":" in local
    made = socket.socket(socket.AF_INET6 if six else socket.AF_INET, socket.SOCK_DGRAM)
    made.setblocking(False)
    if six:
        made.setsockopt(socket.IPPROTO_IPV6, _DISCOVER6, _PROBE)
    else:
        made.setsockopt(socket.IPPROTO_IP, _DISCOVER4, _PROBE)
    return made


class _Reader:
    """The sockets, and the thread of the first. `tell` is called in the thread."""

    def __init__(
        self, made: tuple[socket.socket, socket.socket], local: str, port: int, key: bytes, tell: Heard
    ) -> None:
        self.serves = (local, port, key)
        self._socket, self._greetings = made
        self._own, self._port, self._key, self._tell = _packed(local), port, key, tell
        self._names: dict[bytes, str] = {}
        self._last: dict[bytes, tuple[int, float]] = {}
        """What others asked or greeted with last, and when."""
        self._vouched = deque[tuple[str, int, float]](maxlen=_KEPT)
        """(peer, number, time of day) of answers that came with greetings."""
        self._next: asyncio.TimerHandle | None = None
        self._end, self._wake = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="prober", daemon=True)
        self._thread.start()

    def ask(self, peer: str, number: int, size: int) -> None:
        try:
            raw = _packed(peer)
        except ValueError:
            return
        self._names[raw] = peer
        size = min(max(size, LEAST), _MOST)
        head = _HEAD.pack(_MAGIC, _QUESTION, size, number, self._own, raw)
        self._send(head + _seal(self._key, head) + bytes(size - LEAST), (peer, self._port))

    def greet(self, peer: str, number: int) -> None:
        raw = _packed(peer)
        echo, when = self._last.get(raw, (0, -inf))
        if time.monotonic() - when > _GREETS:
            self.ask(peer, number, 0)
            return
        self._names[raw] = peer
        head = _HEAD.pack(_MAGIC, _GREETING, 0, number, self._own, raw) + _ECHO.pack(echo)
        self._send(head + _seal(self._key, head), (peer, self._port))

    def greeted(self) -> list[tuple[str, int, float]]:
        self._read()
        found, now = list(self._vouched), time.time()
        self._vouched.clear()
        return [(peer, number, max(0.0, now - at)) for peer, number, at in found]

    def _read(self) -> None:
        self.rest()
        for _ in range(_PORTION):
            try:
                frame, about, _, _ = self._greetings.recvmsg(_MOST, 64)
            except OSError:  # nothing more, mostly
                return
            self._hear(frame, about)
        self._next = asyncio.get_running_loop().call_later(_NEXT, self._read)

    def rest(self) -> None:
        """Read no greetings until somebody asks."""
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _hear(self, frame: bytes, about: list[tuple[int, int, bytes]]) -> None:
        head, seal = frame[:-_SEAL], frame[-_SEAL:]
        if len(head) != _HEAD.size + _ECHO.size or not hmac.compare_digest(_seal(self._key, head), seal):
            return
        magic, _, _, number, greeter, greeted = _HEAD.unpack_from(head)
        if magic == _MAGIC and greeted == self._own and greeter in self._names:
            self._last[greeter] = number, time.monotonic()
            [(_, _, stamp)] = about
            seconds, nanoseconds = struct.unpack("@ll", stamp)
            [echo] = _ECHO.unpack_from(head, _HEAD.size)
            self._vouched.append((self._names[greeter], echo, seconds + nanoseconds / 1e9))

    def _send(self, frame: bytes, to: tuple[str, int]) -> None:
        # No way, too wide, a full buffer: the question is lost, and that is what is to be found out.
        with suppress(OSError):
            self._socket.sendto(frame, socket.MSG_DONTWAIT, to)

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            selector.register(self._end, selectors.EVENT_READ)
            while True:
                for key, _ in selector.select():
                    if key.fileobj is self._end:
                        return
                    try:
                        frame, sender = self._socket.recvfrom(_MOST)
                    except OSError:
                        continue
                    self._take(frame, sender)

    def _take(self, frame: bytes, sender: tuple[str, int]) -> None:
        if len(frame) < LEAST or not frame.startswith(_MAGIC):
            return
        head, seal = frame[: _HEAD.size], frame[_HEAD.size : LEAST]
        if not hmac.compare_digest(_seal(self._key, head), seal):
            return
        _, kind, size, number, asker, answerer = _HEAD.unpack(head)
        if kind == _QUESTION and answerer == self._own and len(frame) == size:
            self._last[asker] = number, time.monotonic()
            reply = _HEAD.pack(_MAGIC, _ANSWER, size, number, asker, answerer)
            self._send(reply + _seal(self._key, reply), sender)
        elif kind == _ANSWER and asker == self._own and answerer in self._names:
            self._tell(self._names[answerer], number, size)

    def close(self) -> None:
        """End the thread, let the port go."""
        self._wake.close()
        self._thread.join()
        self._end.close()
        self._socket.close()
        self._greetings.close()
