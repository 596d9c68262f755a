"""The listening sockets, and the fair queue in which accepted connections wait for their handshake."""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable

from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.pki.rate_limit import source_key
from swarmpy.streams.task_group import TaskGroup

_BACKLOG = 512
_RETRY_SECONDS = 0.2


def listen(host: str, port: int) -> socket.socket:
    """Return a socket that listens on `host`, or on all IPv4 and IPv6 addresses. Raises OSError."""
    dual = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if dual or ":" in host else socket.AF_INET
    sock = socket.create_server((host, port), family=family, backlog=_BACKLOG, dualstack_ipv6=dual)
    sock.setblocking(False)
    return sock


class Acceptor:
    """Passes connections to `serve` with their IP address, at a limited rate and in turns by source.

    Nobody is refused for exceeding a rate, because a valid user may share an address with whoever does.
    """

    def __init__(self, settings: ListenerSettings, serve: Callable[[socket.socket, str], None]) -> None:
        self._settings = settings
        self._serve = serve
        self._waiting: dict[str, deque[tuple[socket.socket, str]]] = {}
        """By source, in the order of their turns."""
        self._count = 0
        self._arrived = asyncio.Event()

    async def run(self, listening: socket.socket) -> None:
        """Accept connections until cancelled."""
        try:
            async with TaskGroup() as group:
                group.create_task(self._accept(listening))
                group.create_task(self._dispatch())
        finally:
            while self._waiting:
                self._take(next(iter(self._waiting)))[0].close()

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                sock, peer = await loop.sock_accept(listening)
            except OSError as error:  # the kernel does not say when descriptors are available again
                await asyncio.sleep(0 if error.errno == errno.ECONNABORTED else _RETRY_SECONDS)
                continue
            address = str(peer[0]).removeprefix("::ffff:")
            self._waiting.setdefault(source_key(address), deque()).append((sock, address))
            self._count += 1
            if self._count > self._settings.max_waiting:
                self._take(max(self._waiting, key=lambda source: len(self._waiting[source])))[0].close()
            self._arrived.set()
            await asyncio.sleep(0)  # a full backlog must not keep the event loop

    async def _dispatch(self) -> None:
        loop = asyncio.get_running_loop()
        interval = 1 / self._settings.handshakes_per_second
        due = 0.0
        while await self._arrived.wait():
            self._arrived.clear()
            while self._waiting:
                self._serve(*self._take(next(iter(self._waiting))))
                due = max(due, loop.time() - 10 * interval) + interval  # a few may start at once
                await asyncio.sleep(max(0.0, due - loop.time()))

    def _take(self, source: str) -> tuple[socket.socket, str]:
        """Remove the source's oldest connection, and make its turn the last."""
        queue = self._waiting.pop(source)
        if len(queue) > 1:
            self._waiting[source] = queue
        self._count -= 1
        return queue.popleft()
