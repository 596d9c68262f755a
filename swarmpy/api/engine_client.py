"""Minimal Engine client for the API server: ping, info, events and buffered requests."""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import msgspec

from swarmpy.model import decoding

DEFAULT_API_VERSION = "1.44"
"""Advertised until the Engine responds. This is the oldest version that Docker 29.0 to 29.2 supports."""
DEFAULT_MIN_API_VERSION = "1.12"
REQUEST_TIMEOUT = 5.0
"""Default timeout in seconds. It is short because the Engine is local."""
BACKOFF_FACTOR = 4.0
"""After a failed version request, wait this multiple of its duration before the next one."""
MAX_EVENT_BYTES = 4 * 1024 * 1024
ENGINE_UNAVAILABLE = "the Docker Engine on this node is not responding ({reason}): check that it is running"

_PING_HEADERS = ("Api-Version", "Ostype", "Docker-Experimental", "Builder-Version", "Server")


class EngineUnavailableError(Exception):
    """The Engine is not responding."""


@dataclass(frozen=True, slots=True)
class EngineResponse:
    """A fully read Engine response."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(slots=True)
class EngineClient:
    """Client for the Engine API on its Unix socket."""

    path: str
    _session: aiohttp.ClientSession | None = None
    _api_version: str = DEFAULT_API_VERSION
    _min_api_version: str = DEFAULT_MIN_API_VERSION
    _versions_known: bool = False
    _retry_at: float = 0.0
    """Event loop time before which the version request is not retried."""
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = aiohttp.UnixConnector(path=self.path, force_close=True)
            self._session = aiohttp.ClientSession(connector=connector, auto_decompress=False)
        return self._session

    async def close(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def request(
        self,
        method: str,
        path: str,
        *,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        timeout: float | None = REQUEST_TIMEOUT,
    ) -> EngineResponse:
        """Send a request with a timeout in seconds (None for no limit). Raises EngineUnavailableError."""
        try:
            async with self._get_session().request(
                method,
                f"http://docker{path}",
                data=body or None,
                headers=headers,
                timeout=aiohttp.ClientTimeout(total=timeout),
            ) as reply:
                return EngineResponse(reply.status, reply.headers, await reply.read())
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            raise EngineUnavailableError(str(error) or "request timed out") from None

    async def ping(self) -> dict[str, str]:
        """Return the GET /_ping headers that describe the Engine. Raises EngineUnavailableError."""
        reply = await self.request("GET", "/_ping")
        found = {name: reply.headers[name] for name in _PING_HEADERS if name in reply.headers}
        self._api_version = found.get("Api-Version", self._api_version)
        return found

    async def versions(self, *, refresh: bool = False) -> tuple[str, str]:
        """Return the Engine's (newest, oldest) API versions, or the last known or default ones while it is
        down.

        `refresh` bypasses the cache, in case the Engine was replaced.
        """
        if self._versions_known and not refresh:
            return self._api_version, self._min_api_version
        clock = asyncio.get_running_loop().time
        async with self._lock:
            started = clock()
            if (refresh or not self._versions_known) and started >= self._retry_at:
                try:
                    reply = await self.request("GET", "/version")
                    info = decoding.from_json(reply.body, dict[str, Any])
                except EngineUnavailableError, msgspec.DecodeError:
                    self._retry_at = clock() + BACKOFF_FACTOR * (clock() - started)
                    return self._api_version, self._min_api_version
                self._api_version = str(info.get("ApiVersion") or self._api_version)
                self._min_api_version = str(info.get("MinAPIVersion") or self._min_api_version)
                self._versions_known = True
        return self._api_version, self._min_api_version

    async def events(self, prefix: str, query: Mapping[str, str]) -> AsyncGenerator[bytes]:
        """Yield lines from the Engine's event stream until it ends or fails.

        `prefix` is the API version ("/v1.41" or ""), which determines the event fields. Raises
        EngineUnavailableError if the stream cannot be opened.
        """
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=REQUEST_TIMEOUT)
        try:
            reply = await self._get_session().get(
                f"http://docker{prefix}/events", params=query, timeout=timeout, read_bufsize=MAX_EVENT_BYTES
            )
        except (aiohttp.ClientError, OSError) as error:
            raise EngineUnavailableError(str(error)) from None
        async with reply:
            with suppress(aiohttp.ClientError, OSError, ValueError):  # ValueError: oversized line
                async for line in reply.content:
                    if line.strip():
                        yield line
