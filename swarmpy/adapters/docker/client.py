"""The HTTP client for the Docker Engine's socket: API version negotiation, timeouts and concurrency
limits.
"""

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import aiohttp
import msgspec

from swarmpy.adapters.docker.decoding import decode_error
from swarmpy.model import decoding
from swarmpy.ports import EngineError, EngineUnavailableError

READ_TIMEOUT = 120.0
"""Seconds without data before the Engine counts as unavailable. A start on a loaded host is slow."""
MAX_REQUESTS = 64
"""Maximum concurrent requests. An abandoned request counts until it completes, so that requests cannot pile
up on a hung Engine.
"""
MAX_SLOW_REQUESTS = 512
"""The separate limit for requests that wait for a stop grace period or for volumes to be populated."""

MAX_OUTAGE = 180.0
"""Seconds for which the Engine may report its container runtime as unavailable before that becomes an error.
A runtime restart during an upgrade takes less.
"""
OUTAGE_RESET_AFTER = 20.0
"""Seconds without such a report after which the next one starts a new outage."""

MAX_API_VERSION = "1.51"
"""The API version of Engine 28.5. It is also used with newer Engines, as long as they support it."""

Query = Mapping[str, str | int]


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


class DockerClient:
    """A client for the Engine socket at `url` (unix:///path)."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._session: aiohttp.ClientSession | None = None
        self._version = ""
        """The negotiated API version. Reset on connection errors, because the Engine may have been
        upgraded.
        """
        self.has_answered = False
        """Whether the Engine has ever responded."""
        self._outage = (-math.inf, -math.inf)
        """Monotonic times of the first and last report in the current runtime outage."""
        self._semaphores = {
            False: asyncio.Semaphore(MAX_REQUESTS),
            True: asyncio.Semaphore(MAX_SLOW_REQUESTS),
        }
        self._tasks: set[asyncio.Task[Any]] = set()
        self._shared: dict[str, asyncio.Task[Any]] = {}
        self._responses: set[aiohttp.ClientResponse] = set()

    @property
    def in_flight(self) -> int:
        """The number of requests in flight, excluding streams."""
        return len(self._tasks)

    async def close(self) -> None:
        """Cancel all requests and close all connections. The next request reconnects."""
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        for response in tuple(self._responses):  # closing the session would leave their readers waiting
            response.close()
        await asyncio.gather(*tasks, return_exceptions=True)
        session = self._session
        self._session = None
        if session is not None:
            await session.close()

    def gone_error(self, reason: object) -> EngineUnavailableError:
        """Return the error for an unresponsive Engine."""
        return EngineUnavailableError(f"the container engine at {self._url} is not responding: {reason}")

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Query | None = None,
        body: Mapping[str, Any] | None = None,
        read_timeout: float | None = READ_TIMEOUT,
        slow: bool = False,
    ) -> Any:
        """Send a request and return its decoded JSON. The request continues if the caller is cancelled.

        `read_timeout` is the allowed time without data, in seconds (None for no limit). `slow` counts the
        request against `MAX_SLOW_REQUESTS`. Raise `EngineError` with the Engine's message, or
        `EngineUnavailableError`, whose cause is a `TimeoutError` after a read timeout.
        """
        semaphore = self._semaphores[slow]
        await semaphore.acquire()
        return await self.run_shielded(
            self._read_json(method, path, query, body, read_timeout), semaphore.release
        )

    async def run_shielded[T](
        self, work: Coroutine[Any, Any, T], on_done: Callable[[], None] = lambda: None
    ) -> T:
        """Run `work` shielded from cancellation and return its result. Call `on_done` when it ends."""
        return await asyncio.shield(self._start(work, on_done))

    async def run_shared[T](self, key: str, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work` shielded from cancellation, or wait for the unfinished run with the same `key`.

        The Engine starts two programs for each GET /version. Callers that time out and ask again would keep
        an overloaded Engine from recovering.
        """
        if key not in self._shared or self._shared[key].done():
            self._shared[key] = self._start(work(), lambda: None)
        result: T = await asyncio.shield(self._shared[key])
        return result

    def _start[T](self, work: Coroutine[Any, Any, T], on_done: Callable[[], None]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)

        def done_callback(_: object) -> None:
            self._tasks.discard(task)
            on_done()
            if not task.cancelled():
                task.exception()  # retrieve it, or asyncio warns if the caller is gone

        task.add_done_callback(done_callback)
        return task

    async def _read_json(
        self,
        method: str,
        path: str,
        query: Query | None,
        body: Mapping[str, Any] | None,
        read_timeout: float | None,
    ) -> Any:
        async with self.stream(method, path, query=query, body=body, read_timeout=read_timeout) as response:
            raw = await response.read()
        try:
            return decoding.from_json(raw) if raw else None
        except msgspec.DecodeError as error:
            raise EngineError(
                f"the response from {self._url} is not JSON: {raw[:60]!r}; is it a Docker Engine?"
            ) from error

    @asynccontextmanager
    async def stream(
        self,
        method: str,
        path: str,
        *,
        query: Query | None = None,
        body: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        read_timeout: float | None = None,
        upload: AsyncIterator[bytes] | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield the response once its headers arrive; leaving the block ends it. Errors are as for
        `request`. `upload` is a streamed body.
        """
        try:
            version = self._version or await self.run_shared("negotiation", self._negotiate_version)
            all_headers = dict(headers or {})
            data: bytes | AsyncIterator[bytes] | None = upload
            if body is not None:
                data = json.dumps(body).encode()
                all_headers["Content-Type"] = "application/json"
            path = f"/v{version}{path}"
            async with self._send(method, path, all_headers, query, data, read_timeout) as response:
                if response.status >= 400:
                    raise self._escalate_outage(decode_error(response.status, await response.read()))
                self._responses.add(response)
                try:
                    yield response
                finally:
                    self._responses.discard(response)
        except (aiohttp.ClientError, OSError) as error:
            if not isinstance(error, TimeoutError):
                self._version = ""
            raise self.gone_error(
                getattr(error, "strerror", None) or str(error) or type(error).__name__
            ) from error

    def _escalate_outage(self, error: EngineError) -> EngineError:
        """Turn an `EngineUnavailableError` into a plain `EngineError` once the outage exceeds `MAX_OUTAGE`.

        Callers wait for an unavailable Engine. After that long it is unlikely to recover, so they should get
        the error.
        """
        if not isinstance(error, EngineUnavailableError):
            return error
        now, (first, last) = time.monotonic(), self._outage
        self._outage = (first if now < last + OUTAGE_RESET_AFTER else now, now)
        return error if now < self._outage[0] + MAX_OUTAGE else EngineError(str(error))

    async def _negotiate_version(self) -> str:
        async with self._send("GET", "/version", {}, read_timeout=READ_TIMEOUT) as response:
            raw = await response.read()
        try:
            engine = decoding.from_json(raw, dict[str, Any])
            newest = min(str(engine["ApiVersion"]), MAX_API_VERSION, key=_parse_version)
            self._version = max(newest, str(engine.get("MinAPIVersion") or newest), key=_parse_version)
        except msgspec.MsgspecError, KeyError, ValueError:  # something other than an Engine responded
            raise self.gone_error(
                f"unexpected response to GET /version: {raw[:60]!r}; is it a Docker Engine?"
            ) from None
        self.has_answered = True
        return self._version

    def _send(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str],
        query: Query | None = None,
        data: bytes | AsyncIterator[bytes] | None = None,
        read_timeout: float | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(self._url.removeprefix("unix://"), limit=0),
                skip_auto_headers=("Content-Type", "Accept-Encoding"),
            )
        return self._session.request(
            method,
            f"http://docker{path}",
            params=query,
            data=data,
            headers=headers,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=READ_TIMEOUT, sock_read=read_timeout),
        )
