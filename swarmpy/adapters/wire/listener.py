"""Accepting TLS connections.

What belongs here: binding, the accept loop, handshakes and their bounds. What does not: HTTP, and who may
call.

The accept loop is our own and not `loop.create_server`, because the TLS context is asked for at every
connection (so a renewed certificate is used at once, without a gap in listening) and handshakes are bounded.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable

from swarmpy.adapters.wire.errors import listen_error, parse_address
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.pki.rate_limit import source_key

log = logging.getLogger(__name__)

_BACKLOG = 512
_EXHAUSTED_ERRNOS = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


class TlsListener:
    """A listening port; `factory` makes the protocol of a connection, `admit` sees it after its handshake."""

    def __init__(
        self,
        context: Callable[[], ssl.SSLContext],
        factory: Callable[[], asyncio.BaseProtocol],
        admit: Callable[[asyncio.Transport], None],
        settings: TransportSettings,
    ) -> None:
        self._context = context
        self._factory = factory
        self._admit = admit
        self._settings = settings
        self._sockets: list[socket.socket] = []
        self._accept_tasks: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], str] = {}  # and whence, in the order of their coming

    @property
    def port(self) -> int:
        """The port that is listened on (asked from the kernel, for port 0)."""
        return int(self._sockets[0].getsockname()[1])

    async def start(self, listen: str) -> None:
        """Bind HOST:PORT and accept. Raises WireError with a sentence."""
        self._sockets = await bind(listen)
        self._accept_tasks = [asyncio.create_task(self._accept_loop(item)) for item in self._sockets]

    async def stop(self) -> None:
        """Stop accepting and give up handshakes; accepted connections go on."""
        tasks = [*self._accept_tasks, *self._handshakes]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        for item in self._sockets:
            item.close()
        self._sockets = []

    async def _accept_loop(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                accepted, address = await loop.sock_accept(listening)
            except OSError as error:
                if error.errno in _EXHAUSTED_ERRNOS:
                    log.warning("cannot accept connections: %s", error.strerror)
                    # The kernel does not say when descriptors are free again.
                    await asyncio.sleep(0.2)
                continue
            if len(self._handshakes) >= self._settings.max_handshakes:
                self._evict_handshake()
            task = asyncio.create_task(self._handshake(accepted))
            self._handshakes[task] = source_key(str(address[0]))
            task.add_done_callback(self._untrack_handshake)

    def _evict_handshake(self) -> None:
        """Make room: the oldest handshake of the source that has most of them.

        An honest one takes milliseconds. Refusing the newcomer instead would let anybody who opens enough
        connections and says nothing shut the port for everybody.
        """
        busiest, _ = Counter(self._handshakes.values()).most_common(1)[0]
        oldest = next(task for task, source in self._handshakes.items() if source == busiest)
        self._untrack_handshake(oldest)
        oldest.cancel()

    def _untrack_handshake(self, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)

    async def _handshake(self, accepted: socket.socket) -> None:
        try:
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                self._factory,
                accepted,
                ssl=self._context(),
                ssl_handshake_timeout=self._settings.handshake_seconds,
                ssl_shutdown_timeout=self._settings.close_seconds,
            )
        except (OSError, ssl.SSLError) as error:
            # Port scans and strangers' certificates are daily bread: not worth a warning each.
            log.debug("a handshake failed: %s", error)
            return
        except asyncio.CancelledError:
            accepted.close()
            raise
        self._admit(transport)


async def bind(listen: str) -> list[socket.socket]:
    """Sockets that listen on HOST:PORT, one for each family. Raises WireError with a sentence."""
    host, port = parse_address(listen)
    loop = asyncio.get_running_loop()
    sockets: list[socket.socket] = []
    try:
        addresses = await loop.getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, _, _, _, address in dict.fromkeys(addresses):
            sockets.append(socket.socket(family, socket.SOCK_STREAM))
            _bind(sockets[-1], family, (address[0], port, *address[2:]))
            # A second family of the same name must share the port that the first was given.
            port = int(sockets[0].getsockname()[1])
    except OSError as error:
        for item in sockets:
            item.close()
        raise listen_error(listen, error) from error
    return sockets


def _bind(sock: socket.socket, family: int, address: tuple[object, ...]) -> None:
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    sock.bind(address)
    sock.listen(_BACKLOG)
