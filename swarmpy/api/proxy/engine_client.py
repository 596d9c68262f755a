"""The little that the API itself asks of the Engine: ping, info, events, and posting a buffered request on.

What does not belong here: containers (the agent's), the tunnel for everything else (passthrough.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import msgspec

DEFAULT_API_VERSION = "1.44"
"""Claimed until an Engine has answered: the oldest version that docker 29.0 to 29.2 speak."""
DEFAULT_MIN_API_VERSION = "1.12"
REQUEST_TIMEOUT = 5.0
"""Seconds for which an answer is waited for; the Engine is on this machine."""
BACKOFF_FACTOR = 4.0
"""How many times as long as an Engine kept us waiting in vain for its versions it is not asked again."""
MAX_EVENT_BYTES = 4 * 1024 * 1024

_PING_HEADERS = ("Api-Version", "Ostype", "Docker-Experimental", "Builder-Version", "Server")


class EngineUnavailableError(Exception):
    """The Engine does not answer."""


@dataclass(frozen=True, slots=True)
class EngineResponse:
    """An answer of the Engine, read whole."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(slots=True)
class EngineClient:
    """A client of the Engine's API on its unix socket."""

    path: str
    _session: aiohttp.ClientSession | None = None
    _api_version: str = DEFAULT_API_VERSION
    _min_api_version: str = DEFAULT_MIN_API_VERSION
    _versions_known: bool = False
    _retry_at: float = 0.0
    """Until when the Engine is not asked for its versions."""
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = aiohttp.UnixConnector(path=self.path, force_close=True)
            self._session = aiohttp.ClientSession(connector=connector, auto_decompress=False)
        return self._session

    async def close(self) -> None:
        """Drop all connections."""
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
        """One request, answered within `timeout` seconds (None: whenever). Raises EngineAbsentError."""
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
            raise EngineUnavailableError(str(error) or "it did not answer in time") from None

    async def ping(self) -> dict[str, str]:
        """The headers of GET /_ping that describe the Engine. Raises EngineAbsentError."""
        reply = await self.request("GET", "/_ping")
        found = {name: reply.headers[name] for name in _PING_HEADERS if name in reply.headers}
        self._api_version = found.get("Api-Version", self._api_version)
        return found

    async def versions(self, *, refresh: bool = False) -> tuple[str, str]:
        """(API version, oldest one supported) of the Engine; the last known or defaults while it is away.
        `again`: it may be another Engine by now."""
        if self._versions_known and not refresh:
            return self._api_version, self._min_api_version
        clock = asyncio.get_running_loop().time
        async with self._lock:
            started = clock()
            if (refresh or not self._versions_known) and started >= self._retry_at:
                try:
                    reply = await self.request("GET", "/version")
                    info = msgspec.json.decode(reply.body, type=dict[str, Any])
                except (EngineUnavailableError, msgspec.DecodeError):
                    self._retry_at = clock() + BACKOFF_FACTOR * (clock() - started)
                    return self._api_version, self._min_api_version
                self._api_version = str(info.get("ApiVersion") or self._api_version)
                self._min_api_version = str(info.get("MinAPIVersion") or self._min_api_version)
                self._versions_known = True
        return self._api_version, self._min_api_version

    async def events(self, prefix: str, query: Mapping[str, str]) -> AsyncGenerator[bytes, None]:
        """Lines of the Engine's event stream with these parameters, until it ends or breaks. `prefix` is the
        API version, "/v1.41" or "", which decides the events' fields. Raises EngineAbsentError where the
        stream does not begin."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=REQUEST_TIMEOUT)
        try:
            reply = await self._get_session().get(
                f"http://docker{prefix}/events", params=query, timeout=timeout, read_bufsize=MAX_EVENT_BYTES
            )
        except (aiohttp.ClientError, OSError) as error:
            raise EngineUnavailableError(str(error)) from None
        async with reply:
            with suppress(aiohttp.ClientError, OSError, ValueError):  # the last: a line longer than any event
                async for line in reply.content:
                    if line.strip():
                        yield line
