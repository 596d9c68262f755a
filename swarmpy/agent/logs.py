"""Sending the output of this node's tasks to the manager that asked for it (`logs.publish`)."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

from swarmpy.agent.tasks.worker import Worker
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.messages import LogsWanted
from swarmpy.model.timestamps import instant
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import (
    Channel,
    Engine,
    EngineError,
    EngineGoneError,
    LogQuery,
    RefusedError,
    Wire,
    WireError,
)

logger = logging.getLogger(__name__)

AGAIN = 1.0
"""Seconds until the Engine is asked again for the output of a container that runs on though it has ended."""
PATIENCE = 10.0
"""Seconds within which this node hears of a task that others know to be here."""
MOST = 400
"""Subscriptions at once: each has a connection, and a manager takes 512 of one node."""
LONGEST = 1 << 19
"""Bytes of output in one message."""


class LogSender:
    """One subscription at a time per task of asyncio; `worker` knows the tasks and their containers."""

    def __init__(self, wire: Wire, engine: Engine, worker: Worker) -> None:
        self._wire, self._engine, self._worker = wire, engine, worker
        self._running: dict[str, asyncio.Task[None]] = {}

    def begin(self, wanted: LogsWanted) -> None:
        """Serve a subscription until it is done or ended."""
        if len(self._running) >= MOST:
            logger.warning("%d readers follow logs of this node already: another one gets none", MOST)
        elif wanted.subscription not in self._running:
            task = asyncio.create_task(self._serve(wanted), name="logs")
            self._running[wanted.subscription] = task
            task.add_done_callback(lambda _: self._running.pop(wanted.subscription, None))

    def end(self, subscription: str) -> None:
        """Nobody reads it any more."""
        task = self._running.get(subscription)
        if task is not None:
            task.cancel()

    async def stop(self) -> None:
        """End all."""
        tasks = list(self._running.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, wanted: LogsWanted) -> None:
        try:
            channel = await self._wire.open(
                wanted.address, "logs.publish", {"subscription": wanted.subscription}
            )
        except (WireError, RefusedError) as error:
            logger.info("logs cannot be sent to %s: %s", wanted.address, error)
            return
        sending = asyncio.ensure_future(self._send_all(channel, wanted))
        leaving = asyncio.ensure_future(channel.recv())  # readers say nothing: it ends when they hang up
        try:
            await asyncio.wait({sending, leaving}, return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                sending.result()
        except (WireError, RefusedError) as error:
            logger.info("the reader of logs at %s went away: %s", wanted.address, error)
        finally:
            sending.cancel()
            leaving.cancel()
            await asyncio.gather(sending, leaving, return_exceptions=True)
            await channel.close()

    async def _send_all(self, channel: Channel, wanted: LogsWanted) -> None:
        query = LogQuery(
            stdout=wanted.stdout,
            stderr=wanted.stderr,
            follow=wanted.follow,
            tail=wanted.tail,
            since=wanted.since,
            timestamps=wanted.timestamps or wanted.follow,  # by them it is told where to go on
        )
        sending = [asyncio.ensure_future(self._send(channel, task, query)) for task in wanted.tasks]
        try:
            await asyncio.gather(*sending)
            await channel.send({"end": True})
        finally:
            for one in sending:
                one.cancel()
            await asyncio.gather(*sending, return_exceptions=True)

    async def _send(self, channel: Channel, task: str, query: LogQuery) -> None:
        container = await self._begun(task) if query.follow else self._worker.container_of(task)
        if container is None and not query.follow:
            try:
                await self._engine.version()  # while it is away, nothing is known of any container
            except EngineError as error:
                await self._fail(channel, task, error)
        while container is not None:
            try:
                async for frame in self._engine.logs(container.id, query):
                    if query.follow and (at := instant(frame.time)):  # what the Engine itself says has none
                        query = replace(query, tail=-1, since=at + 1)
                    for start in range(0, len(frame.data), LONGEST):  # a terminal's line may have any length
                        data = frame.data[start : start + LONGEST]
                        await channel.send(
                            {"task": task, "stream": frame.stream, "time": frame.time, "data": data}
                        )
            except EngineError as error:
                if not (query.follow and isinstance(error, EngineGoneError)):
                    await self._fail(channel, task, error)
                    return
            container = await self._running_on(task) if query.follow else None

    @staticmethod
    async def _fail(channel: Channel, task: str, error: EngineError) -> None:
        problem = f"the output of task {task} cannot be read: {error}"
        logger.info("%s", problem)
        await channel.send({"task": task, "problem": problem})

    async def _running_on(self, task: str) -> Container | None:
        """The task's container where it outlived an Engine that was restarted, which ends all output."""
        await asyncio.sleep(AGAIN)
        container = await self._begun(task)
        return container if container is not None and container.state in ("running", "paused") else None

    async def _begun(self, task: str) -> Container | None:
        """The task's container once it has run, which may be a while; None where there will be none."""
        loop = asyncio.get_running_loop()
        until = loop.time() + PATIENCE
        while True:
            container, local = self._worker.container_of(task), self._worker.tasks.get(task)
            if container is not None and container.state != "created":
                return container
            if loop.time() > until if local is None else local.status.state in TERMINAL:
                return None
            with suppress(TimeoutError):
                async with asyncio.timeout(PATIENCE):
                    await self._worker.looked.wait()
