"""Asynchronous requests to the daemon, over connections from the CLI's client."""

import asyncio
import json
import socket
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from concurrent.futures import Future
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
from aiohttp.client_proto import ResponseHandler

from swarmpy.client.api import REQUEST_TIMEOUT, Client
from swarmpy.client.errors import CommandError, rewrite_docker_commands, without_rpc_prefix

Json = dict[str, Any]
UNREACHABLE = 502
REPOSITORY_TIMEOUT = 900.0
"""Seconds. The manager gives the snapshots' repository ten minutes, and then says why it cannot be read."""


class RequestError(Exception):
    """A failure that the page shows, with its HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


class _Connector(aiohttp.BaseConnector):
    """Opens a connection for each request with `Client.open_socket`, which blocks."""

    def __init__(self, client: Client) -> None:
        super().__init__(force_close=True, limit=0)
        self._client = client

    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> ResponseHandler:
        opening: Future[socket.socket] = Future()
        opening.set_running_or_notify_cancel()
        # Not an executor's thread: the process would wait at exit for an SSH login that hangs.
        threading.Thread(target=self._open, args=(opening,), daemon=True).start()
        try:
            sock = await asyncio.wrap_future(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(_close_unused)
            raise
        loop = asyncio.get_running_loop()
        _, protocol = await loop.create_connection(lambda: ResponseHandler(loop), sock=sock)
        return protocol

    def _open(self, opening: Future[socket.socket]) -> None:
        try:
            opening.set_result(self._client.open_socket())
        except Exception as error:
            opening.set_exception(error)


def _close_unused(opening: Future[socket.socket]) -> None:
    if opening.exception() is None:
        opening.result().close()


def connections_of(client: Client) -> aiohttp.ClientSession:
    """Return an HTTP client that connects as the CLI does."""
    return aiohttp.ClientSession("http://swarmpy", connector=_Connector(client))


class Upstream:
    """The daemon's API, with full access unless it `is_user`. All methods raise RequestError."""

    def __init__(
        self,
        connections: aiohttp.ClientSession,
        host: str,
        *,
        is_user: bool,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.host = host
        self.is_user = is_user
        self._session = connections
        self.headers = headers or {}

    async def get(self, path: str, **query: str) -> Any:
        """Send a GET request and return the decoded JSON."""
        async with self.open("GET", path, query) as response:
            return await response.json(content_type=None)

    async def post(self, path: str, body: Json, **query: str) -> Any:
        """Send a POST request and return the decoded JSON, or None for an empty body."""
        async with self.open("POST", path, query, body) as response:
            return await response.json(content_type=None)

    async def delete(self, path: str, **query: str) -> Any:
        """Send a DELETE request, and return what `post` does."""
        async with self.open("DELETE", path, query) as response:
            return await response.json(content_type=None)

    @asynccontextmanager
    async def open(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: Json | None = None,
        *,
        timeout: float | None = REQUEST_TIMEOUT,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield a successful response. `timeout` is how many seconds the daemon may send nothing."""
        limits = aiohttp.ClientTimeout(sock_read=timeout)
        try:
            async with self._session.request(
                method,
                path,
                params=query,
                json=body,
                headers=self.headers,
                timeout=limits,
                allow_redirects=False,
            ) as response:
                if response.status >= 300:
                    raise RequestError(response.status, _error_message(await response.read()))
                yield response
        except CommandError as error:
            raise RequestError(UNREACHABLE, error.message) from None
        except TimeoutError:
            raise RequestError(UNREACHABLE, f"the daemon at {self.host} is not responding") from None
        except aiohttp.ClientError, OSError, json.JSONDecodeError:
            raise RequestError(UNREACHABLE, f"lost the connection to the daemon at {self.host}") from None


def _error_message(data: bytes) -> str:
    try:
        return rewrite_docker_commands(without_rpc_prefix(str(json.loads(data)["message"])))
    except ValueError, KeyError, TypeError:
        return data.decode(errors="replace").strip()


async def read_lines(response: aiohttp.ClientResponse) -> AsyncGenerator[bytes]:
    """Yield the complete lines of a response. Unlike with aiohttp's reader, they may have any length."""
    pending: list[bytes] = []
    async for chunk in response.content.iter_any():
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            yield b"".join([*pending, end])
            pending.clear()
        pending.append(rest)
