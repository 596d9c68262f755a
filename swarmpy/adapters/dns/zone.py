"""One network's name server: its sockets, and what its clients may cost.

What belongs here: reading, writing, limits. What does not: what is said (answers).

A packet that came before is answered from memory with a look-up or two. Others are decoded, resolved and
rendered, which costs many times as much, so clients are charged accordingly: one that asks without end, or
makes up names, is ignored beyond its allowance while the others are served.
"""

from __future__ import annotations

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
"""Packets read before others of the process get their turn…"""
MAX_BATCH_MISSES = 8
"""…and how many of them may be ones that are not remembered."""
ACCEPT_RETRY_DELAY = 1.0
"""Seconds without accepting after that failed."""
CACHE_MISS_COST = 20
"""What a packet costs that is not remembered; one that is costs 1."""


@dataclass(frozen=True, slots=True)
class DnsLimits:
    """Per network, but for `pending` (of the node; half of it at most for one network, a quarter for servers
    that a service names, and as much is left for the node's own). `rate` and `burst` are a client's
    remembered answers per second; others cost 20 times as much. `idle` in seconds."""

    rate: float = 20_000
    burst: float = 10_000
    pending: int = 400
    pending_per_client: int = 100
    connections: int = 64
    connections_per_client: int = 16
    idle_timeout: float = 10.0


Forward = Callable[[resolver.ForwardRequest, bytes, str], Awaitable[bytes | None]]
"""(what, packet, client) to the reply, id included."""


class Zone:
    """Serves a network at its pairs of sockets."""

    def __init__(self, network_id: str, resolve: ResolveFunc, forward: Forward, limits: DnsLimits) -> None:
        self.network_id = network_id
        self.cache = ResponseCache()
        self._resolve, self._forward, self._limits = resolve, forward, limits
        self._rate_limiter = ClientRateLimiter(limits.rate, limits.burst)
        self._pairs: list[ListenSockets] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._connections: dict[asyncio.Task[None], str] = {}
        self._accept_timers: list[asyncio.TimerHandle] = []

    def open(self, pairs: Sequence[ListenSockets]) -> None:
        """Begin to serve; the sockets are ours from now on."""
        loop = asyncio.get_running_loop()
        self._pairs = list(pairs)
        for pair in pairs:
            loop.add_reader(pair.tcp, self._accept, pair)
            loop.add_reader(pair.udp, self._on_readable, pair)

    async def drain(self) -> None:
        """Read nothing more, answer what was read, and close."""
        self.stop_reading()
        try:
            if in_flight := [*self._tasks, *self._connections]:
                await asyncio.wait(in_flight, timeout=self._limits.idle_timeout)
        finally:
            await self.close()

    def stop_reading(self) -> None:
        """Read and accept nothing more. Who has these sockets as well finds there what we left."""
        loop = asyncio.get_running_loop()
        for pair in self._pairs:
            loop.remove_reader(pair.udp)
            loop.remove_reader(pair.tcp)
        for timer in self._accept_timers:
            timer.cancel()
        self._accept_timers.clear()

    async def close(self) -> None:
        """Serve no longer."""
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
        """The fast path: everything that every packet costs is in here."""
        receive, send = pair.udp.recvfrom, pair.udp.sendto
        entries, allow = self.cache.entries, self._rate_limiter.allow
        now, misses = time.monotonic(), 0
        for _ in range(MAX_BATCH):
            try:
                packet, peer = receive(packets.MAX_QUERY_SIZE + 1)
            except OSError:  # none left; or a network that is going away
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
            # A full buffer, or a client that is gone: it will ask again.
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

    # Not by asyncio.start_server: what a closed server had accepted, and not yet given to us, is lost.

    def _accept(self, pair: ListenSockets) -> None:
        """Each that is accepted is ours in the same moment, and so awaited by who leaves."""
        for _ in range(MAX_BATCH_MISSES):
            try:
                connection, peer = pair.tcp.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:  # no more files: those who wait in the kernel's queue are taken later
                log.warning(
                    "no connection is accepted at %s for %g s: %s", pair.address, ACCEPT_RETRY_DELAY, error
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
        if task.cancelled():  # before it began: nobody else closes it
            connection.close()

    async def _serve_connection(self, connection: socket.socket, client: str) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            while await self._serve_tcp_query(reader, writer, client):
                pass
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            pass  # went away, or said nothing for too long
        except asyncio.CancelledError:
            pass  # made way for another client, or the zone closes; nobody awaits this task but us
        finally:
            if writer.transport.get_write_buffer_size():
                writer.transport.abort()  # closing would wait for a client that does not read
            else:
                writer.close()

    def _admit(self, client: str) -> bool:
        """Whether one more connection may be. When all are taken, the client with the most gives up its
        oldest, if it has more than the one who comes."""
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
        """One question and its answer; whether more may come."""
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
