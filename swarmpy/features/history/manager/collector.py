"""The leader's part of the charts: it collects the nodes' samples, and copies the records to all managers."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import msgspec

from swarmpy.features.history.manager.record_copies import RecordCopy
from swarmpy.features.history.manager.record_writer import RecordWriter
from swarmpy.features.history.plan.settings import enabled
from swarmpy.features.history.port.records import RecordStore
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.calls import Empty
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.records import BACKLOG, SAMPLES, TICK, Sample, Subscription
from swarmpy.streams.calls import open_call
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

WRITE_DELAY = 3 * SECOND
"""How long after a tick its samples are written. A later sample is written with the next tick."""
CATCH_UP_TIMEOUT = 5.0
COPY_RETRY_DELAY = 20.0
SAMPLES_PER_STREAM = 360
"""A new stream sets the node's ticks by the leader's clock again."""


class Collector:
    """Runs during one term, while the history is on. A slow or lost node holds up no other."""

    def __init__(self, node_id: str, leader: LeaderContext, store: RecordStore) -> None:
        self._node_id = node_id
        self._leader = leader
        self._store = store
        self._writer = RecordWriter(store)
        self._cursors: dict[str, int] = {}
        self._received: dict[str, deque[tuple[Node, Sample]]] = {}
        self._copies: dict[str, RecordCopy] = {}
        self._jobs: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Collect until the history is turned off."""
        await self._catch_up()
        async with TaskGroup() as group:
            while enabled(self._leader.state):
                self._update_jobs(group)
                now = self._leader.clock.now()
                next_write = (now + SECOND - WRITE_DELAY) // TICK * TICK + TICK + WRITE_DELAY
                await asyncio.sleep((next_write - now) / SECOND)
                await self._write()
            for job in self._jobs.values():
                job.cancel()

    def _nodes(self) -> list[Node]:
        return [node for node in self._leader.state.nodes if node.status.state is not NodeState.DOWN]

    def _other_managers(self) -> list[Node]:
        return [node for node in self._nodes() if node.role is Role.MANAGER and node.id != self._node_id]

    async def _catch_up(self) -> None:
        """Fetch the periods that are still open, of which another manager may have a later version."""
        now = self._leader.clock.now()

        async def fetch(node: Node) -> str:
            with suppress(OSError):
                async with asyncio.timeout(CATCH_UP_TIMEOUT):
                    await RecordCopy(self._leader, self._store, node).fetch(since=now - BACKLOG)
            return ""

        await ask_each(self._other_managers(), fetch)
        self._cursors = await self._store.run(partial(self._writer.cursors, now))

    def _update_jobs(self, group: TaskGroup) -> None:
        """Start the jobs that are missing or have ended, and cancel those of lost or demoted nodes."""
        wanted = {("samples", node.id): partial(_attempt, self._listen, node, 0.0) for node in self._nodes()}
        for node in self._other_managers():
            wanted["copy", node.id] = partial(_attempt, self._copy, node, COPY_RETRY_DELAY)
        for key, job in list(self._jobs.items()):
            if job.done() or key not in wanted:
                self._jobs.pop(key).cancel()
        for key, start in wanted.items():
            if key not in self._jobs:
                self._jobs[key] = group.create_task(start(), name=f"history-{key[0]}")

    async def _listen(self, node: Node) -> None:
        async with open_call(self._leader.open_stream, node, SAMPLES, Empty()) as stream:
            now = self._leader.clock.now()
            await stream.send(msgspec.to_builtins(Subscription(now, min(now, self._cursors.get(node.id, 0)))))
            for _ in range(SAMPLES_PER_STREAM):
                sample = await stream.reply()
                stream.extend()
                self._received.setdefault(node.id, deque(maxlen=2 * BACKLOG // TICK)).append((node, sample))
                self._cursors[node.id] = sample.at
                delay = self._leader.clock.now() - (sample.at + TICK)
                if delay < -TICK or (sample.at > now and delay > TICK):
                    return  # one of the two clocks has jumped

    async def _copy(self, node: Node) -> None:
        self._copies[node.id] = RecordCopy(self._leader, self._store, node)
        try:
            await self._copies[node.id].run()
        finally:
            del self._copies[node.id]

    async def _write(self) -> None:
        samples = [sample for queue in self._received.values() for sample in queue]
        self._received.clear()
        write = partial(self._writer.add_samples, self._leader.clock.now(), self._leader.state, samples)
        changed = await self._store.run(write)
        for copy in self._copies.values():
            copy.offer(changed)


async def _attempt(work: Callable[[Node], Awaitable[None]], node: Node, retry_delay: float) -> None:
    """Run a node's job. Nodes come and go, so a failure only delays the next attempt."""

    async def ask(target: Node) -> str:
        try:
            await work(target)
        except OSError as error:
            return repr(error)
        return ""

    for problem in (await ask_each([node], ask)).values():
        logger.debug("history stream ended: node=%s error=%s", node.hostname, problem)
        await asyncio.sleep(retry_delay)
