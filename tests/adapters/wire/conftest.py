"""Fixtures for the RPC transport tests: one CA, real node certificates and transports on loopback."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field

import pytest

from swarmpy.adapters.wire import TlsTransport, TransportSettings
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.ca import DEFAULT_EXPIRY, CertificateAuthority
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, make_key_and_csr

CLUSTER = "c1uster"


class WallClock:
    """The host's clocks, with an adjustable offset."""

    def __init__(self) -> None:
        self.offset = 0

    def now(self) -> int:
        return time.time_ns() + self.offset

    def monotonic(self) -> float:
        return time.monotonic()


@dataclass
class NodeFactory:
    """Creates node identities and transports; `close` stops every transport."""

    authority: CertificateAuthority
    clock: WallClock = field(default_factory=WallClock)
    revoked: RevocationList = field(default_factory=RevocationList)
    wires: list[TlsTransport] = field(default_factory=list)

    def identity(
        self,
        node_id: str,
        role: str = "manager",
        *,
        cluster: str = CLUSTER,
        age: int = 0,
        authority: CertificateAuthority | None = None,
    ) -> NodeIdentity:
        authority = authority or self.authority
        key, csr = make_key_and_csr()
        cert = authority.issue(csr, node_id, role, cluster, self.clock.now() - age, DEFAULT_EXPIRY)
        return NodeIdentity(cert, key, authority.cert_pem)

    @staticmethod
    def identity_of(authority: CertificateAuthority) -> NodeIdentity:
        """Return a manager identity with the same name under another CA."""
        return NodeFactory(authority).identity("m1")

    def transport(
        self,
        node_id: str,
        role: str = "manager",
        *,
        identity: NodeIdentity | None = None,
        settings: TransportSettings | None = None,
        revoked: RevocationList | None = None,
    ) -> TlsTransport:
        made = TlsTransport(
            IdentityHolder(identity or self.identity(node_id, role)),
            self.clock,
            self.revoked if revoked is None else revoked,
            settings,
        )
        self.wires.append(made)
        return made

    async def server(self, node_id: str = "m1", settings: TransportSettings | None = None) -> TlsTransport:
        made = self.transport(node_id, settings=settings)
        await made.start("127.0.0.1:0")
        return made

    async def close(self) -> None:
        for transport in self.wires:
            await transport.stop()


@pytest.fixture(scope="session")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create(time.time_ns())


@pytest.fixture
async def town(authority: CertificateAuthority) -> AsyncIterator[NodeFactory]:
    made = NodeFactory(authority)
    yield made
    await made.close()


def address_of(transport: TlsTransport) -> str:
    return f"127.0.0.1:{transport.port}"


class Relay:
    """A TCP relay that can reset connections or silently drop traffic."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._server: asyncio.Server | None = None
        self._pipes: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []
        self._open = asyncio.Event()
        self._open.set()
        self.pause = 0.0
        """Delay per 64 KiB, in seconds."""

    async def start(self) -> str:
        self._server = await asyncio.start_server(self._join, "127.0.0.1", 0)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def deafen(self) -> None:
        """Silently drop all traffic from now on."""
        self._open.clear()

    def resume(self) -> None:
        """Deliver what `deafen` has held back, as TCP does after an outage."""
        self._open.set()

    def lose(self) -> None:
        """Silently drop traffic on the existing connections; new ones work."""
        self._open.clear()
        self._open = asyncio.Event()
        self._open.set()

    def cut(self) -> None:
        """Reset every connection."""
        for writer in self._writers:
            writer.transport.abort()

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()
        self.cut()
        for pipe in self._pipes:
            pipe.cancel()
        if self._pipes:
            await asyncio.wait(self._pipes)

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers += [writer, far_writer]
        for pair in ((reader, far_writer), (far_reader, writer)):
            pipe = asyncio.create_task(self._pipe(self._open, *pair))
            self._pipes.add(pipe)

    async def _pipe(
        self, opened: asyncio.Event, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                await opened.wait()
                await asyncio.sleep(self.pause * len(data) / 65536)
                writer.write(data)
                await writer.drain()
        writer.transport.abort()


@pytest.fixture
async def relays() -> AsyncIterator[Callable[[TlsTransport], Awaitable[tuple[Relay, str]]]]:
    made: list[Relay] = []

    async def make(transport: TlsTransport) -> tuple[Relay, str]:
        relay = Relay(transport.port)
        made.append(relay)
        return relay, await relay.start()

    yield make
    for relay in made:
        await relay.stop()
