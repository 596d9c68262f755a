"""How a Docker Engine is asked: connections, patience, refusals.

What belongs here: calls on its socket, in the version of the API that it speaks. What does not: what it is
asked (engine.py, networks.py, inspect_cache.py), translation (decoding.py).
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, TypeVar

import aiohttp
import msgspec

from swarmpy.adapters.docker.decoding import decode_error
from swarmpy.ports import EngineError, EngineUnavailableError

T = TypeVar("T")

READ_TIMEOUT = 120.0
"""Seconds without a byte after which the Engine counts as gone; a start on a loaded machine takes long."""
MAX_REQUESTS = 64
"""Calls under way at once. One that was given up counts until it is answered, or an Engine that hangs would
be asked without end."""
MAX_SLOW_REQUESTS = 512
"""Likewise those that wait for a container's grace period, or until its volumes are filled."""

MAX_OUTAGE = 180.0
"""Seconds for which an Engine that answers may say that what runs its containers is away: an upgrade restarts
that, and does not take longer."""
OUTAGE_RESET_AFTER = 20.0
"""Seconds without such an answer after which the next one begins another outage."""

MAX_API_VERSION = "1.51"
"""The API version of Engine 28.5. A newer Engine is spoken to in this one for as long as it supports it."""

Query = Mapping[str, str | int]


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


class DockerClient:
    """Calls to the Engine whose socket is at `url` (unix:///path)."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._session: aiohttp.ClientSession | None = None
        self._version = ""
        """The negotiated API version. It may be another Engine once this one was away."""
        self.has_answered = False
        """Whether an Engine has ever answered here."""
        self._outage = (-math.inf, -math.inf)
        """When the Engine first and last said so in the present outage, on the monotonic clock."""
        self._semaphores = {
            False: asyncio.Semaphore(MAX_REQUESTS),
            True: asyncio.Semaphore(MAX_SLOW_REQUESTS),
        }
        self._tasks: set[asyncio.Task[Any]] = set()
        self._responses: set[aiohttp.ClientResponse] = set()

    @property
    def in_flight(self) -> int:
        """How many calls wait for their answer, streams aside."""
        return len(self._tasks)

    async def close(self) -> None:
        """Give up all calls, and drop all connections; the next call makes new ones."""
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        for response in tuple(self._responses):  # a session that ends leaves its readers waiting
            response.close()
        await asyncio.gather(*tasks, return_exceptions=True)
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    def gone_error(self, reason: object) -> EngineUnavailableError:
        """That the Engine does not answer, and why."""
        return EngineUnavailableError(f"the container engine at {self._url} does not answer: {reason}")

    async def request(
        self, method: str, path: str, *, query: Query | None = None, body: Mapping[str, Any] | None = None,
        read_timeout: float | None = READ_TIMEOUT, slow: bool = False,
    ) -> Any:  # fmt: skip
        """The answer, from JSON. Who is cancelled leaves the call to be carried out.

        `silence`: seconds that may pass without a byte, None: any number. `slow`: it counts among those that
        may take long. Raises EngineError with the Engine's sentence, and EngineGoneError, whose cause is a
        TimeoutError after a silence.
        """
        semaphore = self._semaphores[slow]
        await semaphore.acquire()
        return await self.run_shielded(
            self._read_json(method, path, query, body, read_timeout), semaphore.release
        )

    async def run_shielded(
        self, work: Coroutine[Any, Any, T], on_done: Callable[[], None] = lambda: None
    ) -> T:
        """What the work returns. Who is cancelled leaves it to go on; `over` is called when it has ended."""
        task = asyncio.create_task(work)
        self._tasks.add(task)

        def done_callback(_: object) -> None:
            self._tasks.discard(task)
            on_done()
            if not task.cancelled():
                task.exception()  # maybe nobody waits any more, and asyncio would complain

        task.add_done_callback(done_callback)
        return await asyncio.shield(task)

    async def _read_json(
        self, method: str, path: str, query: Query | None, body: Mapping[str, Any] | None,
        read_timeout: float | None,
    ) -> Any:  # fmt: skip
        async with self.stream(method, path, query=query, body=body, read_timeout=read_timeout) as response:
            raw = await response.read()
        try:
            return msgspec.json.decode(raw) if raw else None
        except msgspec.DecodeError as error:
            raise EngineError(
                f"what answers at {self._url} says {raw[:60]!r}, which is no JSON: is it a Docker Engine?"
            ) from error

    @asynccontextmanager
    async def stream(
        self, method: str, path: str, *, query: Query | None = None, body: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None, read_timeout: float | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:  # fmt: skip
        """The answer as soon as it begins, to be read inside; leaving ends the call. Raises as `ask` does."""
        try:
            if not self._version:
                self._version = await self._negotiate_version()
                self.has_answered = True
            all_headers = dict(headers or {})
            data = None
            if body is not None:
                data, all_headers["Content-Type"] = json.dumps(body).encode(), "application/json"
            path = f"/v{self._version}{path}"
            async with self._send(method, path, all_headers, query, data, read_timeout) as response:
                if response.status >= 400:
                    raise self._escalate_outage(decode_error(response.status, await response.read()))
                self._responses.add(response)
                try:
                    yield response
                finally:
                    self._responses.discard(response)
        except (aiohttp.ClientError, OSError) as error:
            self._version = ""
            raise self.gone_error(
                getattr(error, "strerror", None) or str(error) or type(error).__name__
            ) from error

    def _escalate_outage(self, error: EngineError) -> EngineError:
        """Callers wait for an Engine that is away. One that says so itself does not mend itself after long:
        then they hear why it refuses."""
        if not isinstance(error, EngineUnavailableError):
            return error
        now, (first, last) = time.monotonic(), self._outage
        self._outage = (first if now < last + OUTAGE_RESET_AFTER else now, now)
        return error if now < self._outage[0] + MAX_OUTAGE else EngineError(str(error))

    async def _negotiate_version(self) -> str:
        async with self._send("GET", "/version", {}, read_timeout=READ_TIMEOUT) as response:
            raw = await response.read()
        try:
            engine = msgspec.json.decode(raw, type=dict[str, Any])
            newest = min(str(engine["ApiVersion"]), MAX_API_VERSION, key=_parse_version)
            return max(newest, str(engine.get("MinAPIVersion") or newest), key=_parse_version)
        except (msgspec.MsgspecError, KeyError, ValueError):  # whoever answers in its place, it is not there
            raise self.gone_error(
                f"asked for its version, it says {raw[:60]!r}; is it a Docker Engine?"
            ) from None

    def _send(
        self, method: str, path: str, headers: Mapping[str, str], query: Query | None = None,
        data: bytes | None = None, read_timeout: float | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:  # fmt: skip
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(self._url.removeprefix("unix://"), limit=0),
                skip_auto_headers=("Content-Type", "Accept-Encoding"),
            )
        return self._session.request(
            method, f"http://docker{path}", params=query, data=data, headers=headers,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=READ_TIMEOUT, sock_read=read_timeout),
        )  # fmt: skip
