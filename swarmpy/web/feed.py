"""A copy of the cluster's summary and recent events, which the pages of one user can share.

The daemon serves two streams however many pages are open, and none while no page is.
"""

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from swarmpy.web.upstream import Json, RequestError, Upstream, read_lines

MAX_EVENTS = 500
MAX_BACKLOG = 64
"""Messages that a page may fall behind before it is sent a snapshot instead."""
MIN_RETRY_DELAY, MAX_RETRY_DELAY = 0.5, 15.0
"""Exponential backoff in seconds, because each attempt may be an SSH login."""
SILENCE_TIMEOUT = 15.0
"""Seconds without a summary after which the connection counts as lost. The daemon waits 10 s for a leader."""
EVENT_BATCH_DELAY = 0.1
_EVENTS_QUERY = {"filters": json.dumps({"scope": ["swarm"]})}


class Feed:
    """Follows the daemon and publishes JSON messages.

    A message has changed rows by table, new `events`, or a `problem` with the connection, which is null once
    it is over. One with `reset` replaces everything that a page has.
    """

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self.is_refused = False
        """Whether the daemon has refused the credential."""
        self._summary: Json = {}
        self._problem: Json | None = None
        self._contact: Json = {}
        """The `manager` that last sent the state, by name, and the cluster time `at` which it did."""
        self._events: dict[bytes, Json] = {}
        """By the daemon's line, which identifies an event that is sent again after a reconnection."""
        self._event_count = 0
        self._is_connected = asyncio.Event()
        self._new_events: list[Json] = []
        self._queues: set[asyncio.Queue[str]] = set()
        self._followers: list[asyncio.Task[None]] = []

    async def messages(self) -> AsyncGenerator[str]:
        """Yield a snapshot as soon as there is one, and then the changes."""
        queue: asyncio.Queue[str] = asyncio.Queue()
        if not self._queues:
            self._summary = {}
            self._problem = None
            self._followers = [
                asyncio.create_task(self._follow_summary()),
                asyncio.create_task(self._follow_events()),
            ]
        elif self._summary or self._problem:
            queue.put_nowait(self._snapshot())
        self._queues.add(queue)
        try:
            while True:
                yield await queue.get()
        finally:
            self._queues.remove(queue)
            if not self._queues:
                for task in self._followers:
                    task.cancel()
                await asyncio.wait(self._followers)

    def _snapshot(self) -> str:
        state = {"reset": True, **self._summary} if self._summary else {}
        return _encode({**state, "problem": self._problem, "events": list(self._events.values())})

    def _publish(self, text: str) -> None:
        for queue in self._queues:
            if queue.qsize() < MAX_BACKLOG:
                queue.put_nowait(text)
                continue
            while not queue.empty():
                queue.get_nowait()
            queue.put_nowait(self._snapshot())

    def _report(self, kind: str, message: str) -> None:
        self._problem = {"kind": kind, "message": message, **self._contact}
        self._publish(_encode({"problem": self._problem}))

    async def _follow_summary(self) -> None:
        delay = MIN_RETRY_DELAY
        while True:
            try:
                await self._read_summary()
            except RequestError as error:
                self.is_refused = error.status == 401
                self._report("cluster" if error.status == 503 else "daemon", error.message)
            finally:
                delay = MIN_RETRY_DELAY if self._is_connected.is_set() else min(2 * delay, MAX_RETRY_DELAY)
                self._is_connected.clear()
            await asyncio.sleep(delay)

    async def _read_summary(self) -> None:
        path = "/swarmpy/v1/summary"
        is_first = True
        access = {}
        if self._upstream.is_user:  # a change of the user's permissions ends the stream
            access["permissions"] = await self._upstream.get("/swarmpy/v1/permissions")
        async with (
            self._upstream.open("GET", path, {"watch": "true"}, timeout=SILENCE_TIMEOUT) as response,
            aclosing(read_lines(response)) as lines,
        ):
            async for line in lines:
                message = json.loads(line)
                if "error" in message:
                    self._report("cluster", message["error"])
                    continue
                self._problem = None
                if is_first:
                    self._summary = message | access
                    is_first = False
                    self._is_connected.set()
                    self._publish(self._snapshot())
                else:
                    self._merge(message)
                    self._publish(_encode({**message, "problem": None}))
                manager = self._summary["nodes"].get(self._summary.get("manager"), {})
                self._contact = {"manager": manager.get("name"), "at": message["at"]}

    def _merge(self, message: Json) -> None:
        for name, value in message.items():
            if not isinstance(value, dict):
                self._summary[name] = value
                continue
            rows = self._summary.setdefault(name, {})
            for key, row in value.items():
                if row is None:
                    rows.pop(key, None)
                else:
                    rows[key] = row

    async def _follow_events(self) -> None:
        while True:
            await self._is_connected.wait()
            newest = next((event["at"] for event in reversed(self._events.values())), 1)
            query = {**_EVENTS_QUERY, "since": f"{newest // 10**9}.{newest % 10**9:09d}"}
            with suppress(RequestError):  # the summary's stream reports it
                async with (
                    self._upstream.open("GET", "/events", query, timeout=None) as response,
                    aclosing(read_lines(response)) as lines,
                ):
                    async for line in lines:
                        self._add_event(line)
            await asyncio.sleep(2 * MIN_RETRY_DELAY)

    def _add_event(self, line: bytes) -> None:
        event = json.loads(line)
        if event.get("scope") != "swarm" or line in self._events:
            return
        attributes = event["Actor"]["Attributes"]
        if (event["Type"], event["Action"], len(attributes)) == ("node", "update", 1):
            return  # it has only a name: nodes report their ports and routes this way
        self._event_count += 1
        self._events[line] = row = {
            "number": self._event_count,
            "at": event["timeNano"],
            "type": event["Type"],
            "action": event["Action"],
            "id": event["Actor"]["ID"],
            "name": attributes.pop("name", ""),
            "attributes": attributes,
        }
        if len(self._events) > MAX_EVENTS:
            del self._events[next(iter(self._events))]
        if not self._new_events:
            asyncio.get_running_loop().call_later(EVENT_BATCH_DELAY, self._flush_events)
        self._new_events.append(row)

    def _flush_events(self) -> None:
        events = self._new_events
        self._new_events = []
        self._publish(_encode({"events": events[-MAX_EVENTS:]}))


def _encode(message: Json) -> str:
    return json.dumps(message, separators=(",", ":"))
