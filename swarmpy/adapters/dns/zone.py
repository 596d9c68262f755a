"""One network's DNS server: socket I/O and per-client limits.

A repeated query is answered from the cache with a lookup or two. A miss must be parsed, resolved and
rendered, which costs many times more, and is charged accordingly. A client that floods the server or queries
random names is ignored above its rate limit while the others are still served.
"""

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from swarmpy.adapters.dns import packets, resolver
from swarmpy.adapters.dns.cache import ClientRateLimiter, ResponseCache
from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.ports.network import ResolveFunc

log = logging.getLogger(__name__)

MAX_BATCH = 128
"""Maximum packets read before yielding to the event loop."""
MAX_BATCH_MISSES = 8
"""Maximum cache misses handled before yielding to the event loop."""
ACCEPT_RETRY_DELAY = 1.0
"""Seconds to pause after `accept` fails."""
CACHE_MISS_COST = 20
"""Rate limiter tokens charged for a cache miss; a hit costs 1."""


@dataclass(frozen=True, slots=True)
class DnsLimits:
    """DNS server limits, per network except for the `pending` ones.

    `pending` limits the node's concurrent forwarded queries. One network may use half and one service's own
    servers a quarter, and a quarter is reserved for the node's resolvers. `rate` (per second) and `burst`
    count a client's cache hits; a miss costs 20 times as much. `idle_timeout` is in seconds.
    """

    rate: float = 20_000
    burst: float = 10_000
    pending: int = 400
    pending_per_client: int = 100
    connections: int = 64
    connections_per_client: int = 16
    idle_timeout: float = 10.0


Forward = Callable[[resolver.ForwardRequest, bytes, str], Awaitable[bytes | None]]
"""Forwards (request, packet, client) and returns the reply, including its ID."""


class Zone:
    """The DNS server for one network."""

    def __init__(self, network_id: str, resolve: ResolveFunc, forward: Forward, limits: DnsLimits) -> None:
        self.network_id = network_id
        self.cache = ResponseCache()
        self._resolve = resolve
        self._forward = forward
        self._limits = limits
        self._rate_limiter = ClientRateLimiter(limits.rate, limits.burst)
        self._pairs: list[ListenSockets] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._connections: dict[asyncio.Task[None], str] = {}
        self._accept_timers: list[asyncio.TimerHandle] = []

    def open(self, pairs: Sequence[ListenSockets]) -> None:
        """Start serving on these sockets, taking ownership of them."""
        loop = asyncio.get_running_loop()
        self._pairs = list(pairs)
        for pair in pairs:
            loop.add_reader(pair.tcp, self._accept, pair)
            loop.add_reader(pair.udp, self._on_readable, pair)

    async def drain(self) -> None:
        """Stop reading, finish the pending queries and close."""
        self.stop_reading()
        try:
            if in_flight := [*self._tasks, *self._connections]:
                await asyncio.wait(in_flight, timeout=self._limits.idle_timeout)
        finally:
            await self.close()

    def stop_reading(self) -> None:
        """Stop reading and accepting. Unread packets stay queued for another process that shares the
        sockets.
        """
        loop = asyncio.get_running_loop()
        for pair in self._pairs:
            loop.remove_reader(pair.udp)
            loop.remove_reader(pair.tcp)
        for timer in self._accept_timers:
            timer.cancel()
        self._accept_timers.clear()

    async def close(self) -> None:
        """Cancel the pending queries and close the sockets."""
        self.stop_reading()
        tasks = [*self._tasks, *self._connections]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for pair in self._pairs:
            pair.close()
        self._pairs = []

    # ------------------------------------------------------------------ UDP

    def _on_readable(self, pair: ListenSockets) -> None:
        """Read and answer a batch of UDP queries. This is the hot path, so cache hits are handled inline."""
        receive = pair.udp.recvfrom
        send = pair.udp.sendto
        entries = self.cache.entries
        allow = self._rate_limiter.allow
        now = time.monotonic()
        misses = 0
        for _ in range(MAX_BATCH):
            try:
                packet, peer = receive(packets.MAX_QUERY_SIZE + 1)
            except OSError:  # no more packets, or the network is being removed
                return
            client = peer[0]
            cached = entries.get((client, packet[2:]))
            if not allow(client, 1 if cached else CACHE_MISS_COST, now):
                continue
            if cached is None:
                misses += 1
                self._handle_miss(pair, packet, peer)
                if misses >= MAX_BATCH_MISSES:
                    return
                continue
            # The buffer is full or the client is gone; the client will retry.
            with contextlib.suppress(OSError):
                send(packet[:2] + cached.next(), peer)

    def _handle_miss(self, pair: ListenSockets, packet: bytes, peer: Any) -> None:
        client = peer[0]
        result = resolver.handle_query(packet, self.network_id, client, self._resolve, tcp=False)
        if isinstance(result, resolver.ForwardRequest):
            task = asyncio.create_task(self._forward_udp(pair, result, packet, peer))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        elif result is not None:
            self.cache.put((client, packet[2:]), result)
            with contextlib.suppress(OSError):
                pair.udp.sendto(packet[:2] + result.next(), peer)

    async def _forward_udp(
        self, pair: ListenSockets, request: resolver.ForwardRequest, packet: bytes, peer: Any
    ) -> None:
        reply = await self._forward(request, packet, peer[0])
        if reply is not None:
            with contextlib.suppress(OSError):
                pair.udp.sendto(reply, peer)

    # ------------------------------------------------------------------ TCP

    # Not asyncio.start_server: closing it loses connections that it accepted but has not delivered.

    def _accept(self, pair: ListenSockets) -> None:
        """Accept connections and register each one synchronously, so that `drain` waits for it."""
        for _ in range(MAX_BATCH_MISSES):
            try:
                connection, peer = pair.tcp.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:  # out of descriptors: clients wait in the listen backlog
                log.warning(
                    "cannot accept DNS connections, pausing: address=%s seconds=%g error=%s",
                    pair.address,
                    ACCEPT_RETRY_DELAY,
                    error,
                )
                self._pause_accepting(pair)
                return
            client = str(peer[0])
            if not self._admit(client):
                connection.close()
                continue
            connection.setblocking(False)
            task = asyncio.create_task(self._serve_connection(connection, client))
            self._connections[task] = client
            task.add_done_callback(partial(self._on_connection_done, connection))

    def _pause_accepting(self, pair: ListenSockets) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(pair.tcp)
        self._accept_timers = [timer for timer in self._accept_timers if timer.when() > loop.time()]
        self._accept_timers.append(
            loop.call_later(ACCEPT_RETRY_DELAY, loop.add_reader, pair.tcp, self._accept, pair)
        )

    def _on_connection_done(self, connection: socket.socket, task: asyncio.Task[None]) -> None:
        self._connections.pop(task, None)
        if task.cancelled():  # cancelled before it started, so the socket is still open
            connection.close()

    async def _serve_connection(self, connection: socket.socket, client: str) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            while await self._serve_tcp_query(reader, writer, client):
                pass
        except OSError, TimeoutError, asyncio.IncompleteReadError:
            pass  # the client disconnected or was idle too long
        except asyncio.CancelledError:
            pass  # evicted, or the zone is closing; only the zone awaits this task
        finally:
            if writer.transport.get_write_buffer_size():
                writer.transport.abort()  # closing would wait for a client that does not read
            else:
                writer.close()

    def _admit(self, client: str) -> bool:
        """Return whether `client` may open another connection.

        At the limit, evict the oldest connection of the client with the most, if it would still have more
        than `client`.
        """
        counts: dict[str, int] = {}
        for owner in self._connections.values():
            counts[owner] = counts.get(owner, 0) + 1
        own_count = counts.get(client, 0)
        if own_count >= self._limits.connections_per_client:
            return False
        if len(self._connections) < self._limits.connections:
            return True
        busiest = max(counts, key=lambda owner: counts[owner])
        if counts[busiest] <= own_count + 1:
            return False
        oldest = next(task for task, owner in self._connections.items() if owner == busiest)
        self._connections.pop(oldest)
        oldest.cancel()
        return True

    async def _serve_tcp_query(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client: str
    ) -> bool:
        """Answer one query, and return whether to keep the connection open."""
        async with asyncio.timeout(self._limits.idle_timeout):
            packet = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        if not self._rate_limiter.allow(client, CACHE_MISS_COST, time.monotonic()):
            return False
        result = resolver.handle_query(packet, self.network_id, client, self._resolve, tcp=True)
        if result is None:
            return False
        if isinstance(result, resolver.ForwardRequest):
            reply = await self._forward(result, packet, client)
            if reply is None:
                return False
        else:
            reply = packet[:2] + result.next()
        writer.write(min(len(reply), packets.MAX_TCP_SIZE).to_bytes(2) + reply)
        async with asyncio.timeout(self._limits.idle_timeout):
            await writer.drain()
        return True
