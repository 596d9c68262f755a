"""`EngineTaskAccess`: the `TaskAccess` port over the Engine's socket and containers' network namespaces.

Relayed requests carry no API version, because the client negotiated its version with another node's Engine.
"""

import asyncio
import json
import os
import re
import socket
from base64 import b64decode
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager
from datetime import datetime
from typing import Any

import aiohttp

from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import decode_error
from swarmpy.adapters.docker.layers import written_databases
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.model.databases import SQLITE_HEADER
from swarmpy.model.streams.task_access import Reply
from swarmpy.plan.agent.tasks.layer_databases import candidates, database_of
from swarmpy.ports import EngineError, EngineUnavailableError, NetworkError

CONNECT_TIMEOUT = 5.0
"""Seconds to connect to one of a container's addresses. Only a full backlog or a firewall takes that long."""
_MODIFIED, _DELETED = 0, 2
"""Kinds of change to a container's file system."""
_CONTENT_OFFSETS = (512, 1536)
"""Where the first file of a tar archive begins, without and with an extended header."""
_CONTENT_LENGTH = re.compile(rb"(?mi)^content-length: *(\d+)")


class EngineTaskAccess:
    """Access to the containers of the Engine at `url` (unix:///path), which `client` is connected to."""

    def __init__(self, url: str, client: DockerClient) -> None:
        self._path = url.removeprefix("unix://")
        self._client = client

    async def container_of_exec(self, exec_id: str) -> str:
        """Return the ID of the container that an exec instance belongs to."""
        return str((await self._client.request("GET", f"/exec/{exec_id}/json"))["ContainerID"])

    async def stopped_bind_sources(self, container_id: str) -> list[str]:
        """Return the sources of a container's bind mounts, or nothing while it is running."""
        container = await self._client.request("GET", f"/containers/{container_id}/json")
        mounts = () if container["State"]["Running"] else container.get("Mounts") or ()
        return [mount["Source"] for mount in mounts if mount.get("Type") == "bind"]

    async def layer_databases(self, container_id: str) -> tuple[str, ...]:
        """Return the paths of SQLite databases that a container has written outside its mounts.

        If the Engine says where the writable layer is, which only the storage driver overlay2 does, that
        directory is searched directly. Otherwise the Engine is asked for the container's changes. That is
        slow, because the Engine compares every file of the image.
        """
        container = f"/containers/{container_id}"
        details = await self._client.request("GET", f"{container}/json")
        layers = (details.get("GraphDriver") or {}).get("Data") or {}
        if {"UpperDir", "LowerDir"} <= layers.keys():
            lowers = layers["LowerDir"].split(":")
            return tuple(sorted(await asyncio.to_thread(written_databases, layers["UpperDir"], lowers)))
        changes = await self._client.request("GET", f"{container}/changes", read_timeout=None, slow=True)
        kinds = {item["Path"]: item["Kind"] for item in changes or () if item["Kind"] != _DELETED}
        created = datetime.fromisoformat(details["Created"])
        found = set()
        for path in candidates(kinds, (mount["Destination"] for mount in details.get("Mounts") or ())):
            archive = await self._start_of(container, path, created if kinds[path] == _MODIFIED else None)
            found |= {database_of(path, archive[offset:]) for offset in _CONTENT_OFFSETS}
        return tuple(sorted(found - {""}))

    async def _start_of(self, container: str, path: str, since: datetime | None) -> bytes:
        """Return the first bytes of a tar archive that holds the container's file at `path`.

        Return b"" if the Engine reports no modification time, or one before `since`. In the latter case, only
        the file's owner or mode has changed.
        """
        archive = b""
        async with self.request("GET", f"{container}/archive", {"path": path}, None) as (reply, chunks):
            modified = reply.path_stat and json.loads(b64decode(reply.path_stat))["mtime"]
            if not modified or (since and datetime.fromisoformat(modified) < since):
                return b""
            async for chunk in chunks:
                archive += chunk
                if len(archive) >= _CONTENT_OFFSETS[-1] + len(SQLITE_HEADER):
                    break
        return archive

    @asynccontextmanager
    async def request(
        self, method: str, path: str, query: Mapping[str, str], body: AsyncIterator[bytes] | None
    ) -> AsyncIterator[tuple[Reply, AsyncIterator[bytes]]]:
        """Send a request on a connection of its own, and yield the response's head and body."""
        session = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(self._path),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=READ_TIMEOUT),
            headers={"Content-Type": "application/x-tar" if method == "PUT" else "application/json"},
            skip_auto_headers=("Accept-Encoding",),
        )
        try:
            async with session, session.request(method, f"http://docker{path}", params=query, data=body) as r:
                path_stat = r.headers.get("X-Docker-Container-Path-Stat", "")
                yield Reply(status=r.status, path_stat=path_stat), r.content.iter_any()
        except (aiohttp.ClientError, OSError) as error:
            raise self._client.gone_error(str(error) or type(error).__name__) from error

    async def start_exec(self, exec_id: str, options: Mapping[str, Any]) -> socket.socket:
        """Start an exec instance, and return the upgraded connection."""
        return await self.upgrade(f"/exec/{exec_id}/start", options)

    async def upgrade(self, path: str, options: Mapping[str, Any] | None = None) -> socket.socket:
        """POST a request, and return the upgraded connection.

        This uses a plain socket, because aiohttp cannot half-close an upgraded connection.
        """
        loop = asyncio.get_running_loop()
        body = b"" if options is None else json.dumps(options).encode()
        request = (
            f"POST {path} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        with ExitStack() as on_error:
            sock = on_error.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            try:
                async with asyncio.timeout(READ_TIMEOUT):
                    await loop.sock_connect(sock, self._path)
                    await loop.sock_sendall(sock, request.encode() + body)
                    await _expect_upgrade(sock)
            except OSError as error:
                raise self._client.gone_error(str(error) or "timed out") from error
            on_error.pop_all()
        return sock

    async def connect(self, container_id: str, port: int) -> socket.socket:
        """Connect to the port on the container's loopback addresses, or else on its other addresses."""
        container = await self._client.request("GET", f"/containers/{container_id}/json")
        if not container["State"]["Running"]:
            raise EngineUnavailableError("the task's container is not running")
        settings = container["NetworkSettings"]
        networks = (settings.get("Networks") or {}).values()
        own = [item.get(key) for item in networks for key in ("IPAddress", "GlobalIPv6Address")]
        reasons = []
        for address in ("127.0.0.1", "::1", *filter(None, own)):
            try:
                return await _connect_in(settings["SandboxKey"], address, port)
            except NetworkError as error:  # the container has just stopped
                raise EngineUnavailableError(str(error)) from None
            except OSError as error:
                reasons.append(os.strerror(error.errno).lower() if error.errno else "timed out")
        raise EngineError(
            f"cannot connect to port {port} of the task: {reasons[0]}; check that it listens on that TCP port"
        )


async def _connect_in(namespace: str, address: str, port: int) -> socket.socket:
    """Connect from a network namespace. A socket stays in the namespace in which it was created."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as on_error:
        sock = on_error.enter_context(run_in_netns(namespace, socket.socket, family))
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        async with asyncio.timeout(CONNECT_TIMEOUT):
            await asyncio.get_running_loop().sock_connect(sock, (address, port))
        on_error.pop_all()
    return sock


async def _expect_upgrade(sock: socket.socket) -> None:
    """Read a response's head and nothing after it. Raises EngineError unless its status is 101."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        head += await _read(sock, 1)
    status = int(head.split()[1])
    if status != 101:
        length = _CONTENT_LENGTH.search(head)
        raise decode_error(status, await _read(sock, int(length[1]) if length else 0))


async def _read(sock: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (part := await asyncio.get_running_loop().sock_recv(sock, size - len(data))):
            raise ConnectionResetError("it closed the connection")
        data += part
    return data
