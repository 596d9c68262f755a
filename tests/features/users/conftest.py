"""The real TLS listener on a loopback port, in front of the in-memory cluster, and both CLIs as its clients."""

import asyncio
import os
import socket
import ssl
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.api.conftest import Rig
from tests.cli.conftest import ROOT, CommandResult
from tests.cli.in_thread import run_in_thread

USERS, LISTENER = "/swarmpy/v1/users", "/swarmpy/v1/listener"
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        return sock.getsockname()[1]


def head(path: str, token: str, method: str = "GET", extra: str = "") -> bytes:
    authorization = f"Authorization: Bearer {token}\r\n" if token else ""
    return f"{method} {path} HTTP/1.1\r\nHost: x\r\n{authorization}{extra}\r\n".encode()


async def read_to_end(reader: asyncio.StreamReader) -> bytes:
    data = b""
    with suppress(ConnectionError):
        while chunk := await reader.read(1 << 16):
            data += chunk
    return data


async def eventually(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.01)


@dataclass
class Remote:
    rig: Rig
    port: int
    home: Path

    @property
    def host(self) -> str:
        return f"tcp://127.0.0.1:{self.port}"

    async def user(self, name: str = "root", role: str = "admin", **fields: Any) -> str:
        """Create a user, and return its token."""
        status, reply = await self.rig.call("POST", USERS, {"Name": name, "Role": role, **fields})
        assert status == 201, reply
        return reply["Token"]

    @asynccontextmanager
    async def connect(self, source: str = "127.0.0.1") -> AsyncIterator[Stream]:
        """Connect as any TLS client does: it verifies the manager's certificate against the root."""
        context = ssl.create_default_context(cadata=self.rig.control.current.cluster.api.cert)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        stream = await asyncio.open_connection("127.0.0.1", self.port, ssl=context, local_addr=(source, 0))
        try:
            yield stream
        finally:
            stream[1].transport.abort()

    async def get(self, path: str, token: str) -> tuple[int, bytes]:
        async with self.connect() as (reader, writer):
            writer.write(head(path, token, extra="Connection: close\r\n"))
            status = int((await reader.readline()).split()[1])
            lines = await reader.readuntil(b"\r\n\r\n")
            length = int(lines.lower().partition(b"content-length:")[2].split()[0])
            return status, lines + await reader.readexactly(length)

    async def run(self, *command: str, stdin: str = "", **variables: str) -> CommandResult:
        process = await asyncio.create_subprocess_exec(
            *command,
            env={"PATH": os.environ["PATH"], "HOME": str(self.home), **variables},
            cwd=ROOT,
            **dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE),
        )
        if not process.stdin.is_closing():  # uvloop raises RuntimeError if the command has exited
            process.stdin.write(stdin.encode())
            process.stdin.close()
        out, err = await process.communicate()
        return CommandResult(process.returncode, out.decode(), err.decode())

    async def swarmpy(self, *words: str, **more: str) -> CommandResult:
        return await self.run(sys.executable, "-m", "swarmpy", *words, **more)

    async def local(self, *words: str) -> CommandResult:
        return await run_in_thread("-H", f"unix://{self.rig.socket}", *words)


@pytest.fixture
async def remote(rig: Rig, tmp_path: Path) -> Remote:
    for _ in range(10):  # another process may take the port first
        status, reply = await rig.call("POST", LISTENER, {"Port": free_port()})
        assert status == 200, reply
        if not reply["Error"]:
            break
    return Remote(rig, reply["Port"], tmp_path)
