"""The log broker: brings the output of tasks from their nodes to the manager that was asked.

The manager that was asked opens a subscription and has the leader pass it to the nodes' agents over their
sessions; each agent then dials the asking manager and streams the frames (`logs.publish`). A slow reader
slows the agents down; nothing is buffered without bound. Nodes that cannot be reached are named.
What does not belong here: reading a container's output (agent/), framing for HTTP clients (api/).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.leader_client import CallLeader
from swarmpy.manager.store import Store
from swarmpy.model import messages as m
from swarmpy.model.ids import random_id
from swarmpy.ports import (
    Body,
    Channel,
    Entropy,
    LogQuery,
    Peer,
    RemoteError,
    TaskLogFrame,
    TransportError,
)

logger = logging.getLogger(__name__)

MAX_BUFFERED_FRAMES = 256
"""Frames held per subscription before agents are slowed down."""
SUBSCRIBE_TIMEOUT = 10.0
"""Seconds within which the leader must pass a subscription on, and agents that were asked must dial back."""
RETRY_INTERVAL = 0.2
"""Seconds between attempts to have a leader pass a subscription on."""


@dataclass(slots=True)
class _Subscription:
    """One reader. `waiting` are nodes that have not finished; the queue ends with None."""

    nodes: dict[str, tuple[str, ...]]
    frames: asyncio.Queue[TaskLogFrame | None]
    pending: set[str] = field(default_factory=set)
    connected: set[str] = field(default_factory=set)
    closed: bool = False
    """Whether nobody reads any more."""
    complete: set[str] = field(default_factory=set)
    """Nodes that said that they have sent everything."""
    channels: set[Channel] = field(default_factory=set)

    def close(self) -> None:
        """Nobody reads any more: what waits for room goes on, and finds its channel closed."""
        self.closed = True
        self._drain_if_closed()

    async def put(self, frame: TaskLogFrame | None) -> None:
        """Hand the reader a frame, waiting for room while there is a reader."""
        if not self.closed:
            await self.frames.put(frame)
            self._drain_if_closed()  # the reader may have left meanwhile, and others wait for this place, too

    def _drain_if_closed(self) -> None:
        while self.closed and not self.frames.empty():
            self.frames.get_nowait()


class LogBroker:
    """Both halves: the reader's (any manager) and the leader's (passing subscriptions to sessions)."""

    def __init__(
        self,
        store: Store,
        entropy: Entropy,
        address: Callable[[], str],
        call_leader: CallLeader,
        notifier: AgentNotifier,
    ) -> None:
        self._store, self._entropy, self._address = store, entropy, address
        self._call_leader, self._notifier = call_leader, notifier
        self._subscriptions: dict[str, _Subscription] = {}
        self._background: set[asyncio.Future[Any]] = set()

    # ------------------------------------------------------------ the reader's half

    async def read(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[TaskLogFrame]:
        """Frames of all tasks as they come; ends when every node has answered (or never, following)."""
        state = self._store.state
        nodes: dict[str, list[str]] = {}
        for task_id in tasks:
            task = state.tasks.get(task_id)
            if task is not None and task.node_id:
                nodes.setdefault(task.node_id, []).append(task_id)
        if not nodes:
            return
        key = random_id(self._entropy.token)
        subscription = _Subscription(
            {node: tuple(ids) for node, ids in nodes.items()}, asyncio.Queue(MAX_BUFFERED_FRAMES), set(nodes)
        )
        self._subscriptions[key] = subscription
        watchdog = asyncio.create_task(self._request_logs(key, subscription, query))
        try:
            while (frame := await subscription.frames.get()) is not None:
                yield frame
        finally:
            watchdog.cancel()
            del self._subscriptions[key]
            subscription.close()
            channels = [channel.close() for channel in subscription.channels]
            await asyncio.gather(*channels, return_exceptions=True)
            # In the background: whoever reads must not wait for a leader's machine that is gone.
            self._spawn(self._unsubscribe({"done": key, "nodes": sorted(nodes)}))

    def _spawn(self, work: Awaitable[None]) -> asyncio.Future[None]:
        job = asyncio.ensure_future(work)
        self._background.add(job)
        job.add_done_callback(self._background.discard)
        return job

    async def _unsubscribe(self, body: Body) -> None:
        with suppress(TransportError, RemoteError):
            await self._call_leader("logs.subscribe", body)

    async def _request_logs(self, key: str, subscription: _Subscription, query: LogQuery) -> None:
        """Have the agents asked, and name those that do not answer."""
        body = {
            "subscription": key,
            "address": self._address(),
            "nodes": {node: list(ids) for node, ids in subscription.nodes.items()},
            "query": {
                "stdout": query.stdout,
                "stderr": query.stderr,
                "follow": query.follow,
                "tail": query.tail,
                "since": query.since,
                "timestamps": query.timestamps,
            },
        }
        missing = await self._forward_to_leader(body)
        unreachable = set(subscription.nodes) if missing is None else missing
        for node in sorted(unreachable - subscription.connected):
            await self._mark_unavailable(subscription, node)
        await asyncio.sleep(SUBSCRIBE_TIMEOUT)
        for node in sorted(subscription.pending - subscription.connected):
            await self._mark_unavailable(subscription, node)

    async def _forward_to_leader(self, body: Body) -> set[str] | None:
        """Have a leader ask the agents, waiting a while for one: who is missing; None without a leader."""
        try:
            async with asyncio.timeout(SUBSCRIBE_TIMEOUT):
                while True:
                    try:
                        reply = await self._call_leader("logs.subscribe", body)
                        return {str(node) for node in reply.get("missing", ())}
                    except (TransportError, RemoteError) as error:
                        logger.info("log subscription not passed on yet: %s", error)
                    await asyncio.sleep(RETRY_INTERVAL)
        except TimeoutError:
            return None

    async def _mark_unavailable(self, subscription: _Subscription, node: str) -> None:
        subscription.connected.add(node)  # a follower asks it anew: what came late would come twice
        problem = f"node {node} is not available"
        for task_id in subscription.nodes.get(node, ()):
            service = self._service_of(task_id)
            await subscription.put(
                TaskLogFrame(task_id, node, service, "stderr", b"", problem=problem, node_unreachable=True)
            )
        await self._mark_finished(subscription, node)

    async def _mark_finished(self, subscription: _Subscription, node: str) -> None:
        if node in subscription.pending:
            subscription.pending.discard(node)
            if not subscription.pending:
                await subscription.put(None)

    async def serve_publish(self, channel: Channel, hello: Body) -> None:
        """`logs.publish`: an agent delivers."""
        subscription = self._subscriptions.get(str(hello.get("subscription", "")))
        node = channel.peer.node_id
        if subscription is None or node not in subscription.nodes:
            raise RemoteError("NotFound", "nobody reads that subscription")
        if node in subscription.connected:
            raise RemoteError("AlreadyExists", "this node has delivered to that subscription")
        subscription.channels.add(channel)
        subscription.connected.add(node)
        allowed = set(subscription.nodes[node])
        try:
            while True:
                body = await channel.recv()
                if body.get("end") is True:
                    subscription.complete.add(node)
                frame = self._parse_frame(node, body, allowed)
                if frame is not None:
                    await subscription.put(frame)
        except TransportError:
            logger.debug("node %s has sent its logs", node)
        finally:
            subscription.channels.discard(channel)
            if node in subscription.complete:
                await self._mark_finished(subscription, node)
            else:  # it broke off in the middle: what is missing must not look like the end
                await self._mark_unavailable(subscription, node)

    def _parse_frame(self, node: str, body: Body, allowed: set[str]) -> TaskLogFrame | None:
        """A frame of a task that was asked for; None for anything else (such as the marks of an end)."""
        task_id, data, problem = body.get("task"), body.get("data", b""), str(body.get("problem", ""))
        if task_id not in allowed or not isinstance(data, bytes) or not (data or problem):
            return None
        return TaskLogFrame(
            task_id=str(task_id),
            node_id=node,
            service_id=self._service_of(str(task_id)),
            stream="stderr" if problem or body.get("stream") == "stderr" else "stdout",
            data=data,
            time=str(body.get("time", "")),
            problem=problem,
        )

    def _service_of(self, task_id: str) -> str:
        task = self._store.state.tasks.get(task_id)
        return task.service_id if task else ""

    # ------------------------------------------------------------ the leader's half

    async def serve_subscribe(self, _peer: Peer, body: Body) -> Body:
        """`logs.subscribe`: pass a subscription, or its end, to the agents; answers who is missing."""
        if "done" in body:
            done = m.LogsUnsubscribe(subscription=str(body["done"]))
            await self._notifier.notify({str(node): done for node in body.get("nodes", ())})
            return {}
        messages: dict[str, m.LeaderMessage] = {
            str(node): m.LogsSubscribe(
                subscription=str(body["subscription"]),
                address=str(body["address"]),
                tasks=tuple(str(task) for task in tasks),
                **body["query"],
            )
            for node, tasks in body["nodes"].items()
        }
        return {"missing": await self._notifier.notify(messages)}
