"""A real sshd behind a TCP proxy that counts connections and can be cut."""

import asyncio
from contextlib import asynccontextmanager, suppress

from msgspec.structs import replace

from swarmpy.model.restic import sftp_server
from tests import restic_servers as servers


class Link:
    """The way to `storage`. It is down once the clients have sent `budget` bytes."""

    def __init__(self, storage):
        self.storage = storage
        self.port = sftp_server(storage.location).port
        self.budget = float("inf")
        self.cut = asyncio.Event()
        self.connections = set()
        self.most_connections = 0

    def accept(self, reader, writer):
        task = asyncio.create_task(self._forward(reader, writer))
        self.connections.add(task)
        task.add_done_callback(self.connections.discard)
        self.most_connections = max(self.most_connections, len(self.connections))

    async def _forward(self, reader, writer):
        replies, requests = await asyncio.open_connection("127.0.0.1", self.port)
        await asyncio.gather(self._copy(reader, requests, counts=True), self._copy(replies, writer))

    async def _copy(self, reader, writer, *, counts=False):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if counts:
                    self.budget -= len(data)
                if self.budget < 0:
                    self.cut.set()
                    break
                writer.write(data)
                await writer.drain()
        writer.transport.abort()


@asynccontextmanager
async def linked_sftp(directory):
    with servers.sftp_server(directory) as storage:
        link = Link(storage)
        async with await asyncio.start_server(link.accept, "127.0.0.1", 0) as proxy:
            ports = f":{link.port}", f":{proxy.sockets[0].getsockname()[1]}"
            link.storage = replace(
                storage,
                location=storage.location.replace(*ports),
                known_hosts=storage.known_hosts.replace(*ports),
            )
            try:
                yield link
            finally:
                await asyncio.gather(*link.connections)
