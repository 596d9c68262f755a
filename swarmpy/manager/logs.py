"""Log broker: streams task logs from their nodes to the requesting manager.

The requesting manager opens a subscription, which the leader forwards to the agents over their sessions. Each
agent then connects to the requesting manager and streams frames (`logs.publish`). The nodes' streams are
merged by timestamp. Buffers are bounded, so a slow reader applies backpressure to the agents. Unreachable
nodes are reported in the stream.
"""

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
from swarmpy.streams.log_merge import LogMerge, Source

logger = logging.getLogger(__name__)

MAX_NODE_WAIT = 5.0
"""Seconds for which a slow node may delay the other nodes' lines. Longer than an agent waits for a task."""
MAX_BATCH_FRAMES = 4096
"""Frames read from one message. Agents send far fewer, and more would block the event loop."""
SUBSCRIBE_TIMEOUT = 10.0
"""Seconds allowed for the leader to forward a subscription, and again for the agents to connect back."""
RESEND_ATTEMPTS, RESEND_INTERVAL = 3, 1.0
"""During a CA rotation, how often and after how many seconds a node that has not connected is asked again."""
RETRY_INTERVAL = 0.2
"""Seconds between attempts to forward a subscription to the leader."""


@dataclass(slots=True)
class _Subscription:
    """One reader's subscription. `nodes` holds each node's tasks, and `sources` its input to the merge."""

    nodes: dict[str, tuple[str, ...]]
    sources: dict[str, Source[TaskLogFrame]]
    connected: set[str] = field(default_factory=set)
    channels: set[Channel] = field(default_factory=set)


class LogBroker:
    """Serves log readers on any manager, and forwards subscriptions to agents on the leader."""

    def __init__(
        self,
        store: Store,
        entropy: Entropy,
        address: Callable[[], str],
        call_leader: CallLeader,
        notifier: AgentNotifier,
    ) -> None:
        self._store = store
        self._entropy = entropy
        self._address = address
        self._call_leader = call_leader
        self._notifier = notifier
        self._subscriptions: dict[str, _Subscription] = {}
        self._background: set[asyncio.Future[Any]] = set()

    # ------------------------------------------------------------ requesting manager

    async def read(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[list[TaskLogFrame]]:
        """Yield batches of the tasks' log frames, until every node has finished or indefinitely if following.

        Existing lines come in the order of their timestamps, and later ones as they arrive.
        """
        state = self._store.state
        nodes: dict[str, list[str]] = {}
        for task_id in tasks:
            task = state.tasks.get(task_id)
            if task is not None and task.node_id:
                nodes.setdefault(task.node_id, []).append(task_id)
        if not nodes:
            return
        key = random_id(self._entropy.token)
        merge = LogMerge[TaskLogFrame](len(nodes), MAX_NODE_WAIT)
        subscription = _Subscription(
            {node: tuple(ids) for node, ids in nodes.items()},
            dict(zip(nodes, merge.sources, strict=True)),
        )
        self._subscriptions[key] = subscription
        watchdog = asyncio.create_task(self._request_logs(key, subscription, query))
        try:
            async for frames in merge.batches():
                yield frames
        finally:
            watchdog.cancel()
            del self._subscriptions[key]
            merge.close()
            channels = [channel.close() for channel in subscription.channels]
            await asyncio.gather(*channels, return_exceptions=True)
            # Unsubscribe in the background, so that the reader does not wait for a dead leader.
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
        """Forward the subscription to the agents, and report the nodes that do not connect back."""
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
                "timestamps": True,  # for the merge
            },
        }
        cluster = self._store.state.cluster
        missing = await self._forward_to_leader(body)
        # A CA rotation closes every session once, and a subscription that was sent just before is lost.
        resends = RESEND_ATTEMPTS if cluster and cluster.root_rotation else 0
        for _ in range(resends):
            await asyncio.sleep(RESEND_INTERVAL)
            if waiting := sorted(subscription.nodes.keys() - subscription.connected):
                nodes = {node: list(subscription.nodes[node]) for node in waiting}
                missing = await self._forward_to_leader({**body, "nodes": nodes})
        unreachable = set(subscription.nodes) if missing is None else missing
        for node in sorted(unreachable - subscription.connected):
            await self._mark_unavailable(subscription, node)
        await asyncio.sleep(SUBSCRIBE_TIMEOUT)
        for node in sorted(subscription.nodes.keys() - subscription.connected):
            await self._mark_unavailable(subscription, node)

    async def _forward_to_leader(self, body: Body) -> set[str] | None:
        """Send the subscription to the leader and return the unreachable nodes, or None on timeout."""
        try:
            async with asyncio.timeout(SUBSCRIBE_TIMEOUT):
                while True:
                    try:
                        reply = await self._call_leader("logs.subscribe", body)
                        return {str(node) for node in reply.get("missing", ())}
                    except (TransportError, RemoteError) as error:
                        logger.info("log subscription not forwarded to leader, retrying: error=%s", error)
                    await asyncio.sleep(RETRY_INTERVAL)
        except TimeoutError:
            return None

    async def _mark_unavailable(self, subscription: _Subscription, node: str) -> None:
        subscription.connected.add(node)  # reject late output: a following reader resubscribes
        problem = f"node {node} is not available"
        source = subscription.sources[node]
        for task_id in subscription.nodes[node]:
            service = self._service_of(task_id)
            await source.put(
                "",
                TaskLogFrame(task_id, node, service, "stderr", b"", problem=problem, node_unreachable=True),
            )
        source.finish()

    async def serve_publish(self, channel: Channel, hello: Body) -> None:
        """Serve `logs.publish`: receive log frames from an agent."""
        subscription = self._subscriptions.get(str(hello.get("subscription", "")))
        node = channel.peer.node_id
        if subscription is None or node not in subscription.nodes:
            raise RemoteError("NotFound", "log subscription not found")
        if node in subscription.connected:
            raise RemoteError("AlreadyExists", "this node has already published to the log subscription")
        subscription.channels.add(channel)
        subscription.connected.add(node)
        services = {task_id: self._service_of(task_id) for task_id in subscription.nodes[node]}
        source = subscription.sources[node]
        complete = False
        try:
            while True:
                body = await channel.recv()
                for frame in _parse_frames(node, body, services):
                    await source.put(frame.time, frame, len(frame.data))
                if body.get("live") is True:
                    source.release()
                elif body.get("end") is True:
                    complete = True
                    source.release()
        except TransportError:
            logger.debug("log stream ended: node=%s", node)
        finally:
            subscription.channels.discard(channel)
            if complete:
                source.finish()
            else:  # report a broken stream, so that truncated logs do not look complete
                await self._mark_unavailable(subscription, node)

    def _service_of(self, task_id: str) -> str:
        task = self._store.state.tasks.get(task_id)
        return task.service_id if task else ""

    # ------------------------------------------------------------ leader

    async def serve_subscribe(self, _peer: Peer, body: Body) -> Body:
        """Serve `logs.subscribe`: forward a subscription or its end to the agents, and return unreachable
        nodes.
        """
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


def _parse_frames(node: str, body: Body, services: dict[str, str]) -> list[TaskLogFrame]:
    """Return the valid frames in an agent's message. `services` has each requested task's service."""
    batch = body.get("batch")
    frames = []
    items = batch[:MAX_BATCH_FRAMES] if isinstance(batch, list) else ()
    for item in items:
        if not isinstance(item, dict):
            continue
        task_id = str(item.get("task"))
        data = item.get("data", b"")
        problem = str(item.get("problem", ""))
        if task_id in services and isinstance(data, bytes) and (data or problem):
            stream = "stderr" if problem or item.get("stream") == "stderr" else "stdout"
            time = str(item.get("time", ""))
            frames.append(TaskLogFrame(task_id, node, services[task_id], stream, data, time, problem))
    return frames
