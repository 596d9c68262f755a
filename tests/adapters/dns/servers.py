"""Helpers for the DNS tests: a table-driven resolver, scripted upstream servers, and clients.

Each test has its own loopback address in the current namespace, so tests do not collide and need no
privileges.
"""

import asyncio
import itertools
import os
from collections.abc import Callable

import dns.asyncquery
import dns.message
import dns.rdata
import dns.rdatatype

from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery

PORT = 5300
OWN_NETNS = "/proc/self/ns/net"
_numbers = itertools.count(1)


def address() -> str:
    """Return an unused loopback address."""
    number = next(_numbers)
    return f"127.{100 + os.getpid() % 100}.{os.getpid() // 100 % 250}.{number % 250 + 1}"


class Table:
    """A `resolve` function with answers by name, which records its queries. An exception entry is raised."""

    def __init__(self, **answers: DnsAnswer) -> None:
        self.answers: dict[str, DnsAnswer | Exception] = dict(answers)
        self.asked: list[DnsQuery] = []
        self.default = DnsAnswer(forward=True)

    def __call__(self, query: DnsQuery) -> DnsAnswer:
        self.asked.append(query)
        found = self.answers.get(query.name, self.default)
        if isinstance(found, Exception):
            raise found
        return found


Script = Callable[[dns.message.Message, bool], dns.message.Message | bytes | list[bytes] | None]
"""Maps (query, over TCP) to the reply. A message is sent as is, and a list as several packets."""


class UpstreamServer(asyncio.DatagramProtocol):
    """A scripted upstream DNS server."""

    def __init__(self, script: Script) -> None:
        self.script = script
        self.address = address()
        self.seen: list[dns.message.Message] = []
        self.peers: list[tuple[str, int]] = []

    async def start(self) -> UpstreamServer:
        loop = asyncio.get_running_loop()
        self._udp, _ = await loop.create_datagram_endpoint(lambda: self, local_addr=(self.address, PORT))
        self._tcp = await asyncio.start_server(self._connected, self.address, PORT)
        return self

    async def stop(self) -> None:
        self._udp.close()
        self._tcp.close()
        await self._tcp.wait_closed()

    def _said(self, packet: bytes, tcp: bool) -> list[bytes]:
        query = dns.message.from_wire(packet)
        self.seen.append(query)
        said = self.script(query, tcp)
        if isinstance(said, dns.message.Message):
            return [said.to_wire(max_size=65535)]
        if isinstance(said, bytes):
            return [said]
        return said or []

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.peers.append(addr)
        for packet in self._said(data, False):
            self._udp.sendto(packet, addr)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        packet = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        for said in self._said(packet, True):
            writer.write(len(said).to_bytes(2) + said)
        await writer.drain()
        writer.close()


def answering(text: str) -> Script:
    """Return a script that answers every A query with this address."""

    def script(query: dns.message.Message, tcp: bool) -> dns.message.Message:
        reply = dns.message.make_response(query)
        rrset = reply.find_rrset(reply.answer, query.question[0].name, 1, 1, create=True)
        rrset.add(dns.rdata.from_text("IN", "A", text), 60)
        return reply

    return script


async def ask(
    server: str, name: str, kind: str = "A", *, tcp: bool = False, source: str | None = None, **query: object
) -> dns.message.Message:
    """Send a query and return the reply."""
    message = dns.message.make_query(name, kind, **query)
    if tcp:
        return await dns.asyncquery.tcp(message, server, 10, PORT, source=source)
    return await dns.asyncquery.udp(message, server, 10, PORT, source=source)


def texts(reply: dns.message.Message) -> list[str]:
    """Return the data of the answer records, in order."""
    return [str(data) for rrset in reply.answer for data in rrset]


async def exchange(server: str, packet: bytes, *, source: str | None = None) -> bytes | None:
    """Return the UDP reply to `packet`, or None if a valid query sent after it is answered first."""
    loop = asyncio.get_running_loop()
    got: asyncio.Queue[bytes] = asyncio.Queue()

    class Client(asyncio.DatagramProtocol):
        def datagram_received(self, data: bytes, addr: object) -> None:
            got.put_nowait(data)

    local = (source, 0) if source else None
    transport, _ = await loop.create_datagram_endpoint(Client, local_addr=local, remote_addr=(server, PORT))
    try:
        probe = dns.message.make_query("probe.test", "A", id=0xFFFE)
        transport.sendto(packet)
        transport.sendto(probe.to_wire())
        first = await asyncio.wait_for(got.get(), 5)
        return None if first[:2] == b"\xff\xfe" else first
    finally:
        transport.close()
