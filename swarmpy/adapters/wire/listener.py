"""The TLS listener: binding, the accept loop and handshake limits.

`loop.create_server` is not used, for two reasons. The TLS context is fetched per connection, so that a
renewed certificate takes effect without reopening the port, and concurrent handshakes are limited.
"""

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
from swarmpy.streams.lateness import slowdown

log = logging.getLogger(__name__)

_BACKLOG = 512
_EXHAUSTED_ERRNOS = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


class TlsListener:
    """A listening port. `factory` creates each connection's protocol; `admit` runs after its handshake."""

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
        self._handshakes: dict[asyncio.Task[None], str] = {}  # source of each, oldest first

    @property
    def port(self) -> int:
        """The bound port, as reported by the kernel."""
        return int(self._sockets[0].getsockname()[1])

    async def start(self, listen: str) -> None:
        """Bind HOST:PORT and start accepting. Raise `TransportError` on failure."""
        self._sockets = await bind(listen)
        self._accept_tasks = [asyncio.create_task(self._accept_loop(item)) for item in self._sockets]

    async def stop(self) -> None:
        """Stop accepting and cancel pending handshakes. Established connections stay open."""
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
                    log.warning("cannot accept connections: error=%s", error.strerror)
                    # The kernel gives no notification when descriptors become available.
                    await asyncio.sleep(0.2)
                continue
            if len(self._handshakes) >= self._settings.max_handshakes:
                self._evict_handshake()
            task = asyncio.create_task(self._handshake(accepted))
            self._handshakes[task] = source_key(str(address[0]))
            task.add_done_callback(self._untrack_handshake)

    def _evict_handshake(self) -> None:
        """Cancel the oldest handshake of the source that has the most in progress.

        A legitimate handshake takes milliseconds. Rejecting new connections instead would let one client
        block the port with idle ones.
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
                ssl_handshake_timeout=self._settings.handshake_seconds * slowdown(),
                ssl_shutdown_timeout=self._settings.close_seconds,
            )
        except (OSError, ssl.SSLError) as error:
            # Port scans and untrusted certificates are routine, so this is not a warning.
            log.debug("TLS handshake failed: error=%s", error)
            return
        except asyncio.CancelledError:
            accepted.close()
            raise
        self._admit(transport)


async def bind(listen: str) -> list[socket.socket]:
    """Return sockets listening on HOST:PORT, one per address family. Raise `TransportError` on failure."""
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
            # With port 0, further address families must reuse the port assigned to the first.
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
