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

from swarmpy.adapters.docker.decoding import refusal
from swarmpy.ports import EngineError, EngineGoneError

T = TypeVar("T")

ANSWER = 120.0
"""Seconds without a byte after which the Engine counts as gone; a start on a loaded machine takes long."""
CALLS = 64
"""Calls under way at once. One that was given up counts until it is answered, or an Engine that hangs would
be asked without end."""
SLOW = 512
"""Likewise those that wait for a container's grace period, or until its volumes are filled."""

OUTAGE = 180.0
"""Seconds for which an Engine that answers may say that what runs its containers is away: an upgrade restarts
that, and does not take longer."""
CALM = 20.0
"""Seconds without such an answer after which the next one begins another outage."""

NEWEST_TESTED = "1.51"
"""The API version of Engine 28.5. A newer Engine is spoken to in this one for as long as it supports it."""

Query = Mapping[str, str | int]


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


class Calls:
    """Calls to the Engine whose socket is at `url` (unix:///path)."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._session: aiohttp.ClientSession | None = None
        self._version = ""
        """The negotiated API version. It may be another Engine once this one was away."""
        self.has_answered = False
        """Whether an Engine has ever answered here."""
        self._away = (-math.inf, -math.inf)
        """When the Engine first and last said so in the present outage, on the monotonic clock."""
        self._free = {False: asyncio.Semaphore(CALLS), True: asyncio.Semaphore(SLOW)}
        self._works: set[asyncio.Task[Any]] = set()
        self._answers: set[aiohttp.ClientResponse] = set()

    @property
    def under_way(self) -> int:
        """How many calls wait for their answer, streams aside."""
        return len(self._works)

    async def close(self) -> None:
        """Give up all calls, and drop all connections; the next call makes new ones."""
        works = tuple(self._works)
        for work in works:
            work.cancel()
        for answer in tuple(self._answers):  # a session that ends leaves its readers waiting
            answer.close()
        await asyncio.gather(*works, return_exceptions=True)
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    def gone(self, why: object) -> EngineGoneError:
        """That the Engine does not answer, and why."""
        return EngineGoneError(f"the container engine at {self._url} does not answer: {why}")

    async def ask(
        self, method: str, path: str, *, query: Query | None = None, body: Mapping[str, Any] | None = None,
        silence: float | None = ANSWER, slow: bool = False,
    ) -> Any:  # fmt: skip
        """The answer, from JSON. Who is cancelled leaves the call to be carried out.

        `silence`: seconds that may pass without a byte, None: any number. `slow`: it counts among those that
        may take long. Raises EngineError with the Engine's sentence, and EngineGoneError, whose cause is a
        TimeoutError after a silence.
        """
        free = self._free[slow]
        await free.acquire()
        return await self.carry_out(self._read(method, path, query, body, silence), free.release)

    async def carry_out(self, work: Coroutine[Any, Any, T], over: Callable[[], None] = lambda: None) -> T:
        """What the work returns. Who is cancelled leaves it to go on; `over` is called when it has ended."""
        task = asyncio.create_task(work)
        self._works.add(task)

        def ended(_: object) -> None:
            self._works.discard(task)
            over()
            if not task.cancelled():
                task.exception()  # maybe nobody waits any more, and asyncio would complain

        task.add_done_callback(ended)
        return await asyncio.shield(task)

    async def _read(
        self, method: str, path: str, query: Query | None, body: Mapping[str, Any] | None,
        silence: float | None,
    ) -> Any:  # fmt: skip
        async with self.answer(method, path, query=query, body=body, silence=silence) as response:
            said = await response.read()
        try:
            return msgspec.json.decode(said) if said else None
        except msgspec.DecodeError as error:
            raise EngineError(
                f"what answers at {self._url} says {said[:60]!r}, which is no JSON: is it a Docker Engine?"
            ) from error

    @asynccontextmanager
    async def answer(
        self, method: str, path: str, *, query: Query | None = None, body: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None, silence: float | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:  # fmt: skip
        """The answer as soon as it begins, to be read inside; leaving ends the call. Raises as `ask` does."""
        try:
            if not self._version:
                self._version = await self._negotiated()
                self.has_answered = True
            given = dict(headers or {})
            data = None
            if body is not None:
                data, given["Content-Type"] = json.dumps(body).encode(), "application/json"
            path = f"/v{self._version}{path}"
            async with self._request(method, path, given, query, data, silence) as response:
                if response.status >= 400:
                    raise self._lasting(refusal(response.status, await response.read()))
                self._answers.add(response)
                try:
                    yield response
                finally:
                    self._answers.discard(response)
        except (aiohttp.ClientError, OSError) as error:
            self._version = ""
            raise self.gone(getattr(error, "strerror", None) or str(error) or type(error).__name__) from error

    def _lasting(self, error: EngineError) -> EngineError:
        """Callers wait for an Engine that is away. One that says so itself does not mend itself after long:
        then they hear why it refuses."""
        if not isinstance(error, EngineGoneError):
            return error
        now, (first, last) = time.monotonic(), self._away
        self._away = (first if now < last + CALM else now, now)
        return error if now < self._away[0] + OUTAGE else EngineError(str(error))

    async def _negotiated(self) -> str:
        async with self._request("GET", "/version", {}, silence=ANSWER) as response:
            said = await response.read()
        try:
            engine = msgspec.json.decode(said, type=dict[str, Any])
            newest = min(str(engine["ApiVersion"]), NEWEST_TESTED, key=_numbers)
            return max(newest, str(engine.get("MinAPIVersion") or newest), key=_numbers)
        except (msgspec.MsgspecError, KeyError, ValueError):  # whoever answers in its place, it is not there
            raise self.gone(f"asked for its version, it says {said[:60]!r}; is it a Docker Engine?") from None

    def _request(
        self, method: str, path: str, headers: Mapping[str, str], query: Query | None = None,
        data: bytes | None = None, silence: float | None = None,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:  # fmt: skip
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(self._url.removeprefix("unix://"), limit=0),
                skip_auto_headers=("Content-Type", "Accept-Encoding"),
            )
        return self._session.request(
            method, f"http://docker{path}", params=query, data=data, headers=headers,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=ANSWER, sock_read=silence),
        )  # fmt: skip
