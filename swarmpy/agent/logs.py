"""Streaming of task logs to the subscribing manager over `logs.publish`."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

from swarmpy.agent.tasks.worker import Worker
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.messages import LogsSubscribe
from swarmpy.model.timestamps import parse_timestamp
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import (
    Channel,
    Engine,
    EngineError,
    EngineUnavailableError,
    LogQuery,
    RemoteError,
    RpcTransport,
    TransportError,
)

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 1.0
"""Seconds before reopening a log stream that ended while its container is still running."""
TASK_WAIT_TIMEOUT = 10.0
"""Seconds to wait for the assignment of a task that has not reached this node yet."""
MAX_SUBSCRIPTIONS = 400
"""Maximum concurrent subscriptions. Each uses a connection, and a manager accepts 512 per node."""
MAX_CHUNK_BYTES = 1 << 19
"""Maximum bytes of log data per message."""


class LogSender:
    """Serves log subscriptions, each in its own asyncio task."""

    def __init__(self, transport: RpcTransport, engine: Engine, worker: Worker) -> None:
        self._transport, self._engine, self._worker = transport, engine, worker
        self._subscriptions: dict[str, asyncio.Task[None]] = {}

    def subscribe(self, request: LogsSubscribe) -> None:
        """Start serving a subscription, until it completes or is cancelled."""
        if len(self._subscriptions) >= MAX_SUBSCRIPTIONS:
            logger.warning("log subscription dropped, too many are active: limit=%d", MAX_SUBSCRIPTIONS)
        elif request.subscription not in self._subscriptions:
            task = asyncio.create_task(self._serve(request), name="logs")
            self._subscriptions[request.subscription] = task
            task.add_done_callback(lambda _: self._subscriptions.pop(request.subscription, None))

    def unsubscribe(self, subscription: str) -> None:
        """Cancel a subscription."""
        task = self._subscriptions.get(subscription)
        if task is not None:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all subscriptions and wait for them to end."""
        tasks = list(self._subscriptions.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, request: LogsSubscribe) -> None:
        try:
            channel = await self._transport.open(
                request.address, "logs.publish", {"subscription": request.subscription}
            )
        except (TransportError, RemoteError) as error:
            logger.info("cannot open log stream: manager=%s error=%s", request.address, error)
            return
        sending = asyncio.ensure_future(self._send_all(channel, request))
        hangup = asyncio.ensure_future(channel.recv())  # subscribers send nothing: this ends on disconnect
        try:
            await asyncio.wait({sending, hangup}, return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                sending.result()
        except (TransportError, RemoteError) as error:
            logger.info("log subscriber disconnected: manager=%s error=%s", request.address, error)
        finally:
            sending.cancel()
            hangup.cancel()
            await asyncio.gather(sending, hangup, return_exceptions=True)
            await channel.close()

    async def _send_all(self, channel: Channel, request: LogsSubscribe) -> None:
        query = LogQuery(
            stdout=request.stdout,
            stderr=request.stderr,
            follow=request.follow,
            tail=request.tail,
            since=request.since,
            timestamps=request.timestamps or request.follow,  # needed to resume the stream
        )
        sending = [asyncio.ensure_future(self._send(channel, task, query)) for task in request.tasks]
        try:
            await asyncio.gather(*sending)
            await channel.send({"end": True})
        finally:
            for item in sending:
                item.cancel()
            await asyncio.gather(*sending, return_exceptions=True)

    async def _send(self, channel: Channel, task: str, query: LogQuery) -> None:
        container = await self._wait_for_container(task) if query.follow else self._worker.container_of(task)
        if container is None and not query.follow:
            try:
                await self._engine.version()  # report an outage, during which no container is known
            except EngineError as error:
                await self._send_error(channel, task, error)
        while container is not None:
            try:
                async for frame in self._engine.logs(container.id, query):
                    # The Engine's own messages have no timestamp.
                    if query.follow and (at := parse_timestamp(frame.time)):
                        query = replace(query, tail=-1, since=at + 1)
                    for start in range(0, len(frame.data), MAX_CHUNK_BYTES):  # a TTY line can have any length
                        data = frame.data[start : start + MAX_CHUNK_BYTES]
                        await channel.send(
                            {"task": task, "stream": frame.stream, "time": frame.time, "data": data}
                        )
            except EngineError as error:
                if not (query.follow and isinstance(error, EngineUnavailableError)):
                    await self._send_error(channel, task, error)
                    return
            container = await self._surviving_container(task) if query.follow else None

    @staticmethod
    async def _send_error(channel: Channel, task: str, error: EngineError) -> None:
        problem = f"cannot read the logs of task {task}: {error}"
        logger.info("cannot read task logs: task=%s error=%s", task, error)
        await channel.send({"task": task, "problem": problem})

    async def _surviving_container(self, task: str) -> Container | None:
        """Return the task's container if it is still running: an Engine restart ends all log streams."""
        await asyncio.sleep(RETRY_INTERVAL)
        container = await self._wait_for_container(task)
        return container if container is not None and container.state in ("running", "paused") else None

    async def _wait_for_container(self, task: str) -> Container | None:
        """Wait until the task's container has started and return it, or None if it never will."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TASK_WAIT_TIMEOUT
        while True:
            container, local = self._worker.container_of(task), self._worker.tasks.get(task)
            if container is not None and container.state != "created":
                return container
            if loop.time() > deadline if local is None else local.status.state in TERMINAL:
                return None
            with suppress(TimeoutError):
                async with asyncio.timeout(TASK_WAIT_TIMEOUT):
                    await self._worker.polled.wait()
