"""Asking other name servers.

What belongs here: which are asked, in what order, how long, and whether a reply is one. What does not:
whether a question may be asked of others. Questions go out from the process's own namespace, each from a
socket of its own: the kernel picks the port and takes packets of that server only, and the id is random.
"""

from __future__ import annotations

import asyncio
import ipaddress
import secrets
from collections import deque
from collections.abc import Sequence
from pathlib import Path

from swarmpy.adapters.dns import packets

QUERY_TIMEOUT = 3.5
"""Seconds for one question: the Engine's own resolver waits for 4."""
STAGGER_DELAY = 0.8
"""A server that was silent for so long is not waited for alone."""
ROUNDS = 2
PENALTY_SECONDS = 10.0
"""Seconds for which a server that was silent is asked last."""
RETRY_RCODES = (packets.FORMERR, packets.SERVFAIL, packets.NOTIMP, packets.REFUSED)
"""Replies after which another server may know better."""
MAX_SERVERS = 8
"""More are not asked."""


class ResolvConf:
    """The servers of a resolv.conf, read again when the file changed."""

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path)
        self._signature: tuple[int, int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def servers(self) -> tuple[str, ...]:
        """() where there is no such file."""
        try:
            info = self._path.stat()
            signature = (info.st_mtime_ns, info.st_ino, info.st_size)
            if signature != self._signature:
                text = self._path.read_text(errors="replace")
                words = [line.split() for line in text.splitlines()]
                servers = [line[1] for line in words if len(line) > 1 and line[0] == "nameserver"]
                self._servers, self._signature = tuple(servers[:MAX_SERVERS]), signature
        except OSError:
            self._servers, self._signature = (), None
        return self._servers


class _ReplyProtocol(asyncio.DatagramProtocol):
    """Waits for the reply to one question."""

    def __init__(self, query_id: bytes, raw_question: bytes) -> None:
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._query_id, self._raw_question = query_id, raw_question

    def datagram_received(self, data: bytes, addr: object) -> None:
        if not self.reply.done() and packets.is_reply_to(data, self._query_id, self._raw_question):
            self.reply.set_result(data)

    def error_received(self, exc: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(exc)


class Forwarder:
    """Asks servers on `port`."""

    def __init__(
        self, *, port: int = 53, deadline: float = QUERY_TIMEOUT, stagger: float = STAGGER_DELAY
    ) -> None:
        self._port, self._deadline, self._stagger = port, deadline, stagger
        self._penalized_until: dict[str, float] = {}

    async def forward(self, packet: bytes, raw_question: bytes, servers: Sequence[str]) -> bytes | None:
        """The reply to the packet, under another id; None where no server gave any. Servers are asked in
        order; the next one joins in as soon as the ones before failed or were silent for a while."""
        loop = asyncio.get_running_loop()
        end = loop.time() + self._deadline
        queue = deque(self._order_servers(servers, loop.time()) * ROUNDS)
        in_flight: dict[asyncio.Task[bytes | None], str] = {}
        fallback, winner = None, ""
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
        # A name instead of an address would have to be looked up first, by us.
        unique = [server for server in dict.fromkeys(servers) if _is_address(server)][:MAX_SERVERS]
        return sorted(unique, key=lambda server: self._penalized_until.get(server, 0) > now)

    async def _cancel_pending(
        self, in_flight: dict[asyncio.Task[bytes | None], str], now: float, winner: str
    ) -> None:
        """Those that are still asked were silent longer than others, but for the one that answered `well`."""
        if len(self._penalized_until) > 64:
            self._penalized_until.clear()
        for task, server in in_flight.items():
            if server != winner:
                self._penalized_until[server] = now + PENALTY_SECONDS
            task.cancel()
        await asyncio.gather(*in_flight, return_exceptions=True)

    async def _query_server(self, server: str, packet: bytes, raw_question: bytes) -> bytes | None:
        """One server's reply: by UDP, or by TCP if it was cut short."""
        try:
            reply = await self._query_udp(server, packet, raw_question)
        except OSError:
            return None
        if reply[2] & 2:
            try:
                async with asyncio.timeout(self._deadline / 2):
                    return await self._query_tcp(server, packet, raw_question) or reply
            except (OSError, TimeoutError, asyncio.IncompleteReadError):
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


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True
