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

DEFAULT_API = "1.44"
"""Claimed until an Engine has answered: the oldest version that docker 29.0 to 29.2 speak."""
DEFAULT_MIN_API = "1.12"
SHORT = 5.0
"""Seconds for which an answer is waited for; the Engine is on this machine."""
REST = 4.0
"""How many times as long as an Engine kept us waiting in vain for its versions it is not asked again."""
MAX_EVENT = 4 * 1024 * 1024

_PING_HEADERS = ("Api-Version", "Ostype", "Docker-Experimental", "Builder-Version", "Server")


class EngineAbsentError(Exception):
    """The Engine does not answer."""


@dataclass(frozen=True, slots=True)
class Reply:
    """An answer of the Engine, read whole."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(slots=True)
class EngineClient:
    """A client of the Engine's API on its unix socket."""

    path: str
    _session: aiohttp.ClientSession | None = None
    _api: str = DEFAULT_API
    _min_api: str = DEFAULT_MIN_API
    _asked: bool = False
    _resting: float = 0.0
    """Until when the Engine is not asked for its versions."""
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def _open(self) -> aiohttp.ClientSession:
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
        timeout: float | None = SHORT,
    ) -> Reply:
        """One request, answered within `timeout` seconds (None: whenever). Raises EngineAbsentError."""
        try:
            async with self._open().request(
                method,
                f"http://docker{path}",
                data=body or None,
                headers=headers,
                timeout=aiohttp.ClientTimeout(total=timeout),
            ) as reply:
                return Reply(reply.status, reply.headers, await reply.read())
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            raise EngineAbsentError(str(error) or "it did not answer in time") from None

    async def ping(self) -> dict[str, str]:
        """The headers of GET /_ping that describe the Engine. Raises EngineAbsentError."""
        reply = await self.request("GET", "/_ping")
        found = {name: reply.headers[name] for name in _PING_HEADERS if name in reply.headers}
        self._api = found.get("Api-Version", self._api)
        return found

    async def versions(self, *, again: bool = False) -> tuple[str, str]:
        """(API version, oldest one supported) of the Engine; the last known or defaults while it is away.
        `again`: it may be another Engine by now."""
        if self._asked and not again:
            return self._api, self._min_api
        clock = asyncio.get_running_loop().time
        async with self._lock:
            began = clock()
            if (again or not self._asked) and began >= self._resting:
                try:
                    reply = await self.request("GET", "/version")
                    said = msgspec.json.decode(reply.body, type=dict[str, Any])
                except (EngineAbsentError, msgspec.DecodeError):
                    self._resting = clock() + REST * (clock() - began)
                    return self._api, self._min_api
                self._api = str(said.get("ApiVersion") or self._api)
                self._min_api = str(said.get("MinAPIVersion") or self._min_api)
                self._asked = True
        return self._api, self._min_api

    async def events(self, prefix: str, query: Mapping[str, str]) -> AsyncGenerator[bytes, None]:
        """Lines of the Engine's event stream with these parameters, until it ends or breaks. `prefix` is the
        API version, "/v1.41" or "", which decides the events' fields. Raises EngineAbsentError where the
        stream does not begin."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=SHORT)
        try:
            reply = await self._open().get(
                f"http://docker{prefix}/events", params=query, timeout=timeout, read_bufsize=MAX_EVENT
            )
        except (aiohttp.ClientError, OSError) as error:
            raise EngineAbsentError(str(error)) from None
        async with reply:
            with suppress(aiohttp.ClientError, OSError, ValueError):  # the last: a line longer than any event
                async for line in reply.content:
                    if line.strip():
                        yield line
