"""Streaming of task logs to the subscribing manager over `logs.publish`.

The tasks' lines are merged by timestamp. When following, a `live` message marks the end of the existing ones.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace

from swarmpy.agent.tasks.worker import Worker
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.messages import LogsSubscribe
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.plan.agent.tasks.in_place import Run
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import (
    Body,
    Channel,
    Engine,
    EngineError,
    EngineUnavailableError,
    LogFrame,
    LogQuery,
    RemoteError,
    RpcTransport,
    TransportError,
)
from swarmpy.streams.log_merge import LogMerge, Source, sort_key

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 1.0
"""Seconds before reopening a log stream that ended while its container is still running."""
TASK_WAIT_TIMEOUT = 10.0
"""Seconds to wait for the assignment of a task that has not reached this node yet."""
MAX_SUBSCRIPTIONS = 400
"""Maximum concurrent subscriptions. Each uses a connection, and a manager accepts 512 per node."""
MAX_TASK_WAIT = 3.0
"""Seconds for which a task whose log is slow to read may delay the other tasks' lines."""
MAX_CHUNK_BYTES = 1 << 19
"""Maximum bytes of log data per frame. A batch that ends with such a frame still fits in a message."""


async def _wait_for_hangup(channel: Channel) -> None:
    """Discard the manager's messages. Raises TransportError on disconnect."""
    while True:
        await channel.recv()


class LogSender:
    """Serves log subscriptions, each in its own asyncio task."""

    def __init__(self, transport: RpcTransport, engine: Engine, worker: Worker) -> None:
        self._transport = transport
        self._engine = engine
        self._worker = worker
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
        hello = {"subscription": request.subscription}
        try:
            channel = await self._transport.open(request.address, "logs.publish", hello)
        except (TransportError, RemoteError) as error:
            logger.info("cannot open log stream: manager=%s error=%s", request.address, error)
            return
        sending = asyncio.ensure_future(self._send_all(channel, request))
        hangup = asyncio.ensure_future(_wait_for_hangup(channel))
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
            timestamps=True,  # needed to merge and to resume
        )
        merge = LogMerge[Body](len(request.tasks), MAX_TASK_WAIT)
        jobs = [
            asyncio.ensure_future(self._read(source, task, query))
            for source, task in zip(merge.sources, request.tasks, strict=True)
        ]
        jobs.append(asyncio.ensure_future(self._forward(merge, channel, follow=query.follow)))
        try:
            await asyncio.gather(*jobs)
            await channel.send({"end": True})
        finally:
            for job in jobs:
                job.cancel()
            await asyncio.gather(*jobs, return_exceptions=True)

    @staticmethod
    async def _forward(merge: LogMerge[Body], channel: Channel, *, follow: bool) -> None:
        if follow:
            async for frames in merge.batches(backlog_only=True):
                await channel.send({"batch": frames})
            await channel.send({"live": True})
        async for frames in merge.batches():
            await channel.send({"batch": frames})

    async def _read(self, source: Source[Body], task: str, query: LogQuery) -> None:
        try:
            if query.follow:
                await self._follow(source, task, query)
            elif found := self._worker.run_of(task):
                async for frame in self._frames(*found, query):
                    await _put(source, task, frame)
            else:
                # No container is known during an Engine outage. This call then raises, so that the outage is
                # reported.
                await self._engine.version()
        except EngineError as error:
            logger.info("cannot read task logs: task=%s error=%s", task, error)
            problem = f"cannot read the logs of task {task}: {error}"
            await source.put("", {"task": task, "problem": problem}, len(problem))
        source.finish()

    async def _follow(self, source: Source[Body], task: str, query: LogQuery) -> None:
        """Read a task's log until its container exits, and release `source` after the existing lines."""
        backlog_end = await self._backlog_end(task, query)
        last = ""
        if not backlog_end:
            source.release()
        found = await self._wait_for_run(task)
        while found is not None:
            with suppress(EngineUnavailableError):
                async for frame in self._frames(*found, query):
                    await _put(source, task, frame)
                    last = sort_key(frame.time) or last  # the Engine's own messages have no timestamp
                    if backlog_end and last >= backlog_end and frame.data.endswith(b"\n"):
                        backlog_end = ""
                        source.release()
            source.release()
            if last:
                query = replace(query, tail=-1, since=parse_timestamp(last) + 1)
            found = await self._surviving_run(task)

    async def _frames(self, container: Container, run: Run, query: LogQuery) -> AsyncIterator[LogFrame]:
        """Yield one task's part of a container's log."""
        query = replace(query, since=max(query.since, run.since))
        surplus = 0
        if run.until:
            if query.tail == 0 or query.since >= run.until:
                return
            tail = query.tail
            query = replace(query, follow=False, tail=-1, until=run.until)
            # Apply `tail` here, because the Engine would also count the lines of the container's later tasks.
            if tail > 0:
                surplus = -tail
                async for _ in self._engine.logs(container.id, query):
                    surplus += 1
        async for frame in self._engine.logs(container.id, query):
            surplus -= 1
            if surplus < 0:
                yield frame

    async def _backlog_end(self, task: str, query: LogQuery) -> str:
        """Return the sort key of the task's last existing line, or "" if `query` selects none.

        A followed stream does not mark that point. Reading the existing lines separately and then following
        from the last one would make the Engine scan the whole log.
        """
        found = self._worker.run_of(task)
        end = ""
        if found is not None and query.tail != 0:
            last_line = LogQuery(tail=1, since=query.since, timestamps=True)
            with suppress(EngineError):  # reported when the log itself is read
                async for frame in self._frames(*found, last_line):
                    end = sort_key(frame.time)
        return end

    async def _surviving_run(self, task: str) -> tuple[Container, Run] | None:
        """After a log stream has ended, return the task's container and run if the task is still running.

        An Engine restart ends all log streams, even those of containers that keep running.
        """
        await asyncio.sleep(RETRY_INTERVAL)
        found = await self._wait_for_run(task)
        if found is None or found[0].task_id != task:
            return None
        return found if found[0].state in ("running", "paused") else None

    async def _wait_for_run(self, task: str) -> tuple[Container, Run] | None:
        """Wait until the task's container has started and return its run, or None if it never will."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TASK_WAIT_TIMEOUT
        while True:
            local = self._worker.tasks.get(task)
            if found := self._worker.run_of(task):
                container, _ = found
                is_next = container.task_id == task and self._worker.awaits_restart(container)
                if container.state != "created" and not is_next:
                    return found
            if local is None and loop.time() > deadline:
                return None
            if local is not None and local.status.state in TERMINAL:
                return None
            with suppress(TimeoutError):
                async with asyncio.timeout(TASK_WAIT_TIMEOUT):
                    await self._worker.polled.wait()


async def _put(source: Source[Body], task: str, frame: LogFrame) -> None:
    for start in range(0, len(frame.data), MAX_CHUNK_BYTES):  # a TTY line can have any length
        data = frame.data[start : start + MAX_CHUNK_BYTES]
        body = {"task": task, "stream": frame.stream, "time": frame.time, "data": data}
        await source.put(frame.time, body, len(data))
