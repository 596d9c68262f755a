"""Real SCTP associations through a VIP and through the routing mesh.

CI's host kernels have no SCTP sockets, so tests/contracts checks only the first packet. Cases that take a
`balancer` are run inside User-mode Linux by test_ipvs.py; `python -m tests.qemu` runs all of them.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import ModuleType
from typing import Any

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import Balancer, MeshPort
from tests.contracts import mesh_ipv6_lab as mesh6
from tests.contracts import mesh_lab as mesh4
from tests.contracts.balancer_lab import BACKENDS, BACKENDS6, CLIENT, CLIENT6, VIP, VIP6, balancer, lab, table  # noqa: F401  fixtures
from tests.contracts.netlab import Lab

EVENT_LOOP = asyncio.new_event_loop
"""uvloop's streams support only TCP."""
PORT = 80
TIMEOUT = 20.0
LARGE_PAYLOAD = bytes(range(256)) * 1000
"""A payload larger than the socket buffer."""
MESSAGE_SIZE = 8000
"""Message size in bytes, larger than one packet."""


def sctp_socket(space: str, address: str) -> socket.socket:
    """Open an SCTP socket in namespace `space`, with the address family of `address`."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = run_in_netns(space, socket.socket, family, socket.SOCK_STREAM, socket.IPPROTO_SCTP)
    made.setblocking(False)
    return made


async def send(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Send `data` one message at a time, because no message may exceed the socket buffer."""
    writer.transport.set_write_buffer_limits(0)
    for at in range(0, len(data), MESSAGE_SIZE):
        writer.write(data[at : at + MESSAGE_SIZE])
        await writer.drain()


async def echo(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send the server's name and the client's address, then echo everything received."""
    try:
        writer.write(f"{name} {writer.get_extra_info('peername')[0]}\n".encode())
        while data := await reader.read(1 << 16):
            await send(writer, data)
    finally:
        writer.close()


@asynccontextmanager
async def servers(spaces: Mapping[str, str]) -> AsyncIterator[None]:
    """Run a server in each namespace. The keys of `spaces` are addresses, which also serve as names."""
    async with AsyncExitStack() as stack:
        for name, space in spaces.items():
            listening = sctp_socket(space, name)
            if ":" in name:
                listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listening.bind(("", PORT))
            serve = await asyncio.start_server(
                lambda reader, writer, name=name: echo(name, reader, writer), sock=listening
            )
            await stack.enter_async_context(serve)
        yield


class Association:
    """A client association. `who` is the responding server and `seen` the client address that it sees."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, greeting: str) -> None:
        self.reader, self.writer = reader, writer
        self.who, self.seen = greeting.split()

    @classmethod
    async def begin(cls, space: str, address: str, port: int = PORT) -> Association:
        made = sctp_socket(space, address)
        async with asyncio.timeout(TIMEOUT):
            await asyncio.get_running_loop().sock_connect(made, (address, port))
            reader, writer = await asyncio.open_connection(sock=made)
            return cls(reader, writer, (await reader.readline()).decode())

    async def echoes(self, data: bytes = b"still there\n") -> bool:
        async with asyncio.timeout(TIMEOUT):
            _, heard = await asyncio.gather(send(self.writer, data), self.reader.readexactly(len(data)))
        return heard == data

    async def end(self) -> None:
        self.writer.close()
        await self.writer.wait_closed()


async def count_responses(
    space: str, address: str, port: int = PORT, *, count: int
) -> Counter[tuple[str, str]]:
    """Open `count` associations in sequence, and count them by (server, client address seen)."""
    found = Counter[tuple[str, str]]()
    for _ in range(count):
        one = await Association.begin(space, address, port)
        found[one.who, one.seen] += 1
        await one.end()
    return found


@pytest.mark.parametrize(
    ("vip", "backends", "client"), [(VIP, BACKENDS, CLIENT), (VIP6, BACKENDS6, CLIENT6)], ids=["4", "6"]
)
async def test_associations_through_vip(
    balancer: Balancer, lab: Lab, vip: str, backends: tuple[str, ...], client: str  # noqa: F811
) -> None:  # fmt: skip
    """Associations are round-robin, keep the client address and data intact, and survive backend removal."""
    whole = table(*backends, vip=vip)
    async with servers(dict(zip(backends, lab.backends.values(), strict=True))):
        await balancer.apply(lab.client, whole, None)
        found = await count_responses(lab.client, vip, count=6)
        assert found == {(backend, client): 2 for backend in backends}
        kept = await Association.begin(lab.client, vip)
        assert await kept.echoes(LARGE_PAYLOAD)
        left = table(*(backend for backend in backends if backend != kept.who), vip=vip)
        await balancer.apply(lab.client, left, whole)
        assert await kept.echoes(LARGE_PAYLOAD)
        later = await count_responses(lab.client, vip, count=4)
        assert later == {(backend, client): 2 for backend in backends if backend != kept.who}
        assert await kept.echoes()
        await kept.end()


@pytest.mark.parametrize("module", [mesh4, mesh6], ids=["4", "6"])
async def test_associations_through_routing_mesh(module: ModuleType) -> None:
    """Every node serves the port, with or without a local task. Associations survive task removal."""
    with module.build_lab() as mesh:
        await module.repair(mesh)
        for node in mesh.nodes:
            await _apply(node, tuple(_with_snat(port) for port in node.table.ports))
        backends, (first, *_) = module.BACKENDS, mesh.nodes
        async with servers(dict(zip(backends, mesh.backends, strict=True))):
            for node in mesh.nodes:
                found = await count_responses(mesh.outside, node.address, module.PORT, count=4)
                assert found == {(backend, node.own): 2 for backend in backends}
            kept = await Association.begin(mesh.outside, first.address, module.PORT)
            assert await kept.echoes(LARGE_PAYLOAD)
            await _apply(first, tuple(_without(port, kept.who) for port in first.table.ports))
            assert await kept.echoes(LARGE_PAYLOAD)
            found = await count_responses(mesh.outside, first.address, module.PORT, count=2)
            assert {who for who, _ in found} == set(backends) - {kept.who}
            assert await kept.echoes()
            await kept.end()


async def _apply(node: Any, ports: tuple[MeshPort, ...]) -> None:
    before, node.table = node.table, replace(node.table, ports=ports)
    await node.mesh.apply(node.table, before)


def _with_snat(port: MeshPort) -> MeshPort:
    """Enable SNAT, as plan/network/tables.py always does for SCTP ports."""
    return replace(port, snat=True) if port.protocol == "sctp" else port


def _without(port: MeshPort, backend: str) -> MeshPort:
    return replace(port, backends=tuple(item for item in port.backends if item != backend))
