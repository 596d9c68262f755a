"""Forwarding of DNS queries to upstream servers.

Queries leave from the process's own namespace. Each uses a random ID and its own connected socket, so the
kernel picks the source port and accepts packets only from that server.
"""

import asyncio
import secrets
from collections import deque
from collections.abc import Sequence
from pathlib import Path

from swarmpy.adapters.dns import packets
from swarmpy.model.network.addressing import is_ip

QUERY_TIMEOUT = 3.5
"""Total timeout for one query, in seconds. The Engine's resolver waits for 4."""
STAGGER_DELAY = 0.8
"""Seconds to wait for a server before also querying the next one."""
ROUNDS = 2
PENALTY_SECONDS = 10.0
"""Seconds for which an unresponsive server is tried last."""
RETRY_RCODES = (packets.FORMERR, packets.SERVFAIL, packets.NOTIMP, packets.REFUSED)
"""Response codes after which the next server is tried."""
MAX_SERVERS = 8
"""Maximum number of upstream servers used."""


class ResolvConf:
    """The name servers in a resolv.conf, reloaded when the file changes."""

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path)
        self._signature: tuple[int, int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def servers(self) -> tuple[str, ...]:
        """Return the servers, or () if the file cannot be read."""
        try:
            info = self._path.stat()
            signature = (info.st_mtime_ns, info.st_ino, info.st_size)
            if signature != self._signature:
                text = self._path.read_text(errors="replace")
                words = [line.split() for line in text.splitlines()]
                servers = [line[1] for line in words if len(line) > 1 and line[0] == "nameserver"]
                self._servers = tuple(servers[:MAX_SERVERS])
                self._signature = signature
        except OSError:
            self._servers = ()
            self._signature = None
        return self._servers


class _ReplyProtocol(asyncio.DatagramProtocol):
    """Waits for the UDP reply to one query."""

    def __init__(self, query_id: bytes, raw_question: bytes) -> None:
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._query_id = query_id
        self._raw_question = raw_question

    def datagram_received(self, data: bytes, addr: object) -> None:
        if not self.reply.done() and packets.is_reply_to(data, self._query_id, self._raw_question):
            self.reply.set_result(data)

    def error_received(self, exc: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(exc)


class Forwarder:
    """Forwards queries to upstream servers on `port`."""

    def __init__(
        self, *, port: int = 53, deadline: float = QUERY_TIMEOUT, stagger: float = STAGGER_DELAY
    ) -> None:
        self._port = port
        self._deadline = deadline
        self._stagger = stagger
        self._penalized_until: dict[str, float] = {}

    async def forward(self, packet: bytes, raw_question: bytes, servers: Sequence[str]) -> bytes | None:
        """Return an upstream reply, which has a different query ID, or None if no server replied.

        Servers are tried in order. The next one is queried as soon as an earlier one fails or the stagger
        delay passes.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + self._deadline
        queue = deque(self._order_servers(servers, loop.time()) * ROUNDS)
        in_flight: dict[asyncio.Task[bytes | None], str] = {}
        fallback = None
        winner = ""
        try:
            while queue or in_flight:
                if queue:
                    server = queue.popleft()
                    in_flight[asyncio.create_task(self._query_server(server, packet, raw_question))] = server
                remaining = end - loop.time()
                if remaining <= 0:
                    break
                wait = min(remaining, self._stagger) if queue else remaining
                done, _ = await asyncio.wait(in_flight, timeout=wait, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    server, reply = in_flight.pop(task), task.result()
                    if reply is not None and reply[3] & 15 not in RETRY_RCODES:
                        winner = server
                        return reply
                    fallback = reply or fallback
            return fallback
        finally:
            await self._cancel_pending(in_flight, loop.time(), winner)

    def _order_servers(self, servers: Sequence[str], now: float) -> list[str]:
        # Skip host names: resolving them would need this server.
        unique = [server for server in dict.fromkeys(servers) if is_ip(server)][:MAX_SERVERS]
        return sorted(unique, key=lambda server: self._penalized_until.get(server, 0) > now)

    async def _cancel_pending(
        self, in_flight: dict[asyncio.Task[bytes | None], str], now: float, winner: str
    ) -> None:
        """Cancel the outstanding queries and penalize their servers, except `winner`."""
        if len(self._penalized_until) > 64:
            self._penalized_until.clear()
        for task, server in in_flight.items():
            if server != winner:
                self._penalized_until[server] = now + PENALTY_SECONDS
            task.cancel()
        await asyncio.gather(*in_flight, return_exceptions=True)

    async def _query_server(self, server: str, packet: bytes, raw_question: bytes) -> bytes | None:
        """Query one server over UDP, retrying over TCP if the reply is truncated."""
        try:
            reply = await self._query_udp(server, packet, raw_question)
        except OSError:
            return None
        if reply[2] & 2:
            try:
                async with asyncio.timeout(self._deadline / 2):
                    return await self._query_tcp(server, packet, raw_question) or reply
            except OSError, TimeoutError, asyncio.IncompleteReadError:
                return reply
        return reply

    async def _query_udp(self, server: str, packet: bytes, raw_question: bytes) -> bytes:
        query_id = secrets.token_bytes(2)
        transport, protocol = await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: _ReplyProtocol(query_id, raw_question), remote_addr=(server, self._port)
        )
        try:
            transport.sendto(query_id + packet[2:])
            return await protocol.reply
        finally:
            transport.close()

    async def _query_tcp(self, server: str, packet: bytes, raw_question: bytes) -> bytes | None:
        query_id = secrets.token_bytes(2)
        reader, writer = await asyncio.open_connection(server, self._port)
        try:
            writer.write(len(packet).to_bytes(2) + query_id + packet[2:])
            size = int.from_bytes(await reader.readexactly(2))
            reply = await reader.readexactly(size)
            return reply if packets.is_reply_to(reply, query_id, raw_question) else None
        finally:
            writer.close()
