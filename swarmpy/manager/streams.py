"""Stream broker: connects any manager to a handler on any node's agent.

Workers accept no connections. The requesting manager therefore asks the leader (`stream.request`), which
forwards the request over the node's session, and the agent dials the requesting manager (`stream.attach`).
Each stream has its own connection and flow control, so it cannot hold up a session and outlives a change of
leader.

A sick node keeps its connections open, so transfers and builds have a watchdog.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.leader_client import CallLeader
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.errors import Unavailable, error_from_name
from swarmpy.model.ids import random_id
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.limits import SICK_NODE_TIMEOUT
from swarmpy.model.objects import Node
from swarmpy.plan.nodes import sickness
from swarmpy.ports import Body, Channel, Entropy, Peer, RemoteError, Stream, TransportError
from swarmpy.state.cluster_state import ClusterState

OPEN_TIMEOUT = 10.0
"""Seconds for the request to reach the agent and for the agent to connect back. It covers an election."""
RETRY_INTERVAL = 0.2
"""Seconds between attempts to forward a request."""
RESEND_INTERVAL = 1.0
"""Seconds after which a forwarded request is sent again. It is lost if its session closes meanwhile."""
WATCHED_KINDS = ("volume.", "image.", "git.", "snapshot.save")
"""Prefixes of the kinds that need the node's disk or Engine. Others, such as a shell, may rightly be idle."""


@dataclass(slots=True)
class _Request:
    """A stream that was requested from the node `node_id`."""

    node_id: str
    channel: asyncio.Future[Channel]
    finished: asyncio.Event = field(default_factory=asyncio.Event)
    problem: str = "the leader did not answer"
    """Why the agent has not connected so far."""


class _NodeStream:
    """Implements `Stream` on the channel that an agent opened."""

    def __init__(self, channel: Channel, hostname: str) -> None:
        self._channel = channel
        self._hostname = hostname

    async def send(self, body: Body) -> None:
        try:
            await self._channel.send(body)
        except TransportError:
            while True:  # raises the handler's error, if it sent one before it closed the channel
                await self.recv()

    async def recv(self) -> Body:
        try:
            body = await self._channel.recv()
        except TransportError as error:
            raise Unavailable(f"lost the connection to node {self._hostname}: {error}") from None
        if "error" in body:
            raise error_from_name(str(body.get("code")), f"node {self._hostname}: {body['error']}")
        return body


class _WatchedStream(_NodeStream):
    """A stream that fails once it has waited SICK_NODE_TIMEOUT for a sick node without progress.

    A transfer that advances goes on, because it may be rescuing the data of a disk that is read-only.
    """

    def __init__(self, channel: Channel, hostname: str) -> None:
        super().__init__(channel, hostname)
        self._waiters = 0
        self._stalled_seconds = 0
        self._previous: Body = {}
        self._failure = ""

    async def send(self, body: Body) -> None:
        with self._waiting():
            await super().send(body)
        if body:
            self._stalled_seconds = 0

    async def recv(self) -> Body:
        with self._waiting():
            body = await super().recv()
        if "data" in body or body not in ({}, self._previous):  # neither a keep-alive nor a repeated count
            self._stalled_seconds = 0
            self._previous = body
        return body

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        self._waiters += 1
        try:
            yield
        except Unavailable:
            if self._failure:
                raise Unavailable(self._failure) from None
            raise
        finally:
            self._waiters -= 1

    async def watch(self, node: Callable[[], Node | None]) -> None:
        """Close the channel when the stream has stalled."""
        while self._stalled_seconds < SICK_NODE_TIMEOUT:
            await asyncio.sleep(1)
            if not sickness.is_sick(node()):
                self._stalled_seconds = 0
            elif self._waiters:
                self._stalled_seconds += 1
        problem = sickness.describe(node())
        self._failure = f"{problem}, and has made no progress for {SICK_NODE_TIMEOUT} s: {sickness.REMEDY}"
        await self._channel.close()


class StreamBroker:
    """Opens streams on any manager, and forwards requests to agents on the leader."""

    def __init__(
        self,
        entropy: Entropy,
        address: Callable[[], str],
        call_leader: CallLeader,
        notifier: AgentNotifier,
        state: Callable[[], ClusterState],
    ) -> None:
        self._entropy = entropy
        self._address = address
        self._call_leader = call_leader
        self._notifier = notifier
        self._state = state
        self._requests: dict[str, _Request] = {}

    # ------------------------------------------------------------ requesting manager

    @asynccontextmanager
    async def open(self, node: Node, kind: str, params: Body) -> AsyncIterator[Stream]:
        """Open a stream to the node for the duration of the block. Raises ClusterError."""
        if node.status.state is NodeState.DOWN:
            raise Unavailable(f"node {node.hostname} is down")
        key = random_id(self._entropy.token)
        message = m.StreamRequest(stream=key, address=self._address(), kind=kind, params=dict(params))
        request = self._requests[key] = _Request(node.id, asyncio.get_running_loop().create_future())
        try:
            try:
                async with asyncio.timeout(OPEN_TIMEOUT):
                    await self._forward(request, message)
                    channel = await request.channel
            except TimeoutError:
                raise Unavailable(f"node {node.hostname} is not reachable: {request.problem}") from None
            if kind.startswith(WATCHED_KINDS):
                stream = _WatchedStream(channel, node.hostname)
                watching = stream.watch(lambda: self._state().nodes.get(node.id))
                watchdog = asyncio.create_task(watching, name="stream-watchdog")
                try:
                    yield stream
                finally:
                    watchdog.cancel()
            else:
                yield _NodeStream(channel, node.hostname)
        finally:
            del self._requests[key]
            request.finished.set()

    async def _forward(self, request: _Request, message: m.StreamRequest) -> None:
        """Send the request through the leader until the agent connects. The agent ignores duplicates."""
        body = {"node": request.node_id, "request": m.to_body(message)}
        while not request.channel.done():
            try:
                if (await self._call_leader("stream.request", body)).get("sent"):
                    request.problem = f"it did not connect to this manager at {message.address}"
                    await asyncio.wait([request.channel], timeout=RESEND_INTERVAL)
                    continue
                request.problem = "it has no session with the leader"
            except RemoteError as error:
                request.problem = error.message
            except TransportError as error:
                request.problem = str(error)
            await asyncio.sleep(RETRY_INTERVAL)

    async def serve_attach(self, channel: Channel, hello: Body) -> None:
        """Serve `stream.attach`: lend the channel to the requester, if it comes from the requested node."""
        request = self._requests.get(str(hello.get("stream", "")))
        if request is None or request.node_id != channel.peer.node_id or request.channel.done():
            raise RemoteError("NotFound", "no stream with this ID is waiting for this node")
        request.channel.set_result(channel)
        await channel.send({})  # accepts the channel now, even if the requester uses it only later
        await request.finished.wait()

    # ------------------------------------------------------------ leader

    async def serve_request(self, _peer: Peer, body: Body) -> Body:
        """Serve `stream.request`: forward the request over the node's session."""
        try:
            message = codec.decode_lenient(m.StreamRequest, body.get("request"))
        except ValueError as error:
            raise RemoteError("InvalidArgument", f"malformed stream request: {error}") from None
        return {"sent": not await self._notifier.notify({str(body.get("node")): message})}
