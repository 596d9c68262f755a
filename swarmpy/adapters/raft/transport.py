"""Connections between Raft members: an outbound channel to each peer, plus the inbound ones.

The hello carries the caller's member ID, which must belong to the node in its certificate
(`channel.peer.node_id`); message bodies carry no identity. It also carries the log epoch, so that diverged
histories never mix.

Messages go out on the outbound channel, or on the inbound one while that is not open (a joining member learns
addresses only from the log). A peer is connected while either channel is open. Queued messages are dropped
when their channel breaks.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from swarmpy.adapters.raft.consensus.messages import is_unknown_type, validate
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.model.ids import node_id_of
from swarmpy.ports import Body, Channel, Entropy, RemoteError, RpcTransport, TransportError

logger = logging.getLogger(__name__)

RPC_METHOD = "raft"
_MAX_QUEUE = 512


class PeerEvents(Protocol):
    """Callbacks from the transport. A channel is not read while `on_message` is waiting."""

    async def on_message(self, peer: str, body: dict[str, Any]) -> None:
        """Handle a well-formed message."""

    def epoch(self) -> int | None:
        """Return the local log epoch, for the hello."""

    def accepts_peer(self, peer: str, epoch: object) -> bool:
        """Return whether to accept a peer with this log epoch (None if it has none yet)."""

    def on_connected(self, peer: str) -> None:
        """Handle the opening of the first channel to or from `peer`."""

    def on_disconnected(self, peer: str) -> None:
        """Handle the closing of the last channel to or from `peer`."""

    def on_refused(self, peer: str) -> None:
        """Handle a rejected channel: the peer's host is up, but its log is not running."""


@dataclass(slots=True)
class _PeerLink:
    """Connection state for one peer."""

    address: str = ""
    epoch: object = None
    """The log epoch in the peer's hello."""
    outbound: Channel | None = None
    inbound: Channel | None = None
    dialer: asyncio.Task[None] | None = None
    sender: asyncio.Task[None] | None = None
    queue: deque[Mapping[str, Any]] = field(default_factory=deque)
    has_queued: asyncio.Event = field(default_factory=asyncio.Event)
    sending: bool = False
    """Whether the sender task is still sending a message that it has dequeued."""

    def channel(self) -> Channel | None:
        """Return the channel to send on."""
        return self.outbound or self.inbound


class PeerTransport:
    """Raft peer connections over an `RpcTransport`."""

    def __init__(
        self, self_id: str, rpc: RpcTransport, entropy: Entropy, settings: RaftSettings, events: PeerEvents
    ) -> None:
        self._self_id = self_id
        self._rpc = rpc
        self._entropy = entropy
        self._settings = settings
        self._events = events
        self._links: dict[str, _PeerLink] = {}
        self._running = False
        self._tasks: set[asyncio.Task[Any]] = set()

    def start(self) -> None:
        """Start accepting channels."""
        self._running = True
        self._rpc.on_channel(RPC_METHOD, self._serve)

    async def stop(self) -> None:
        """Close all channels and cancel all tasks."""
        self._running = False
        tasks = list(self._tasks)
        for peer in sorted(self._links):
            link = self._links[peer]
            tasks += [task for task in (link.dialer, link.sender) if task is not None]
            for channel in (link.outbound, link.inbound):
                if channel is not None:
                    await _close(channel)
        self._links.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def set_members(self, addresses: Mapping[str, str]) -> None:
        """Dial exactly these members; inbound channels stay open.

        State for a non-member without a channel is dropped. Member IDs are never reused, so it would
        accumulate.
        """
        for peer in sorted(addresses):
            link = self._get_link(peer)
            if link.address != addresses[peer]:
                link.address = addresses[peer]
                self._stop_dialing(link)
            if link.dialer is None:
                link.dialer = asyncio.create_task(self._dial_loop(peer, link))
        for peer, link in list(self._links.items()):
            if peer not in addresses and link.dialer is not None:
                self._stop_dialing(link)
            if link.inbound is not None and not self._events.accepts_peer(peer, link.epoch):
                self.disconnect(peer)  # the local epoch was unknown when it connected
            if peer not in addresses and link.channel() is None:
                self._remove_link(peer)

    def send(self, peer: str, body: Mapping[str, Any]) -> None:
        """Send or queue a message, in order. Drop it if there is no connection."""
        link = self._links.get(peer)
        channel = link.channel() if link is not None else None
        if link is None or channel is None:
            return
        if not link.queue and not link.sending and channel.try_send(body):
            return
        if len(link.queue) >= _MAX_QUEUE:
            logger.warning("raft send queue full, disconnecting: member=%s", peer)
            self.disconnect(peer)
            return
        link.queue.append(body)
        link.has_queued.set()

    def disconnect(self, peer: str) -> None:
        """Close the channels to `peer`. A member is dialed again."""
        link = self._links.get(peer)
        if link is not None:
            for channel in (link.outbound, link.inbound):
                if channel is not None:
                    self._spawn(_close(channel))

    # -------------------------------------------------- internals

    def _get_link(self, peer: str) -> _PeerLink:
        link = self._links.get(peer)
        if link is None:
            link = self._links[peer] = _PeerLink()
            link.sender = asyncio.create_task(self._send_loop(link))
        return link

    def _remove_link(self, peer: str) -> None:
        sender = self._links.pop(peer).sender
        if sender is not None:
            sender.cancel()

    def _stop_dialing(self, link: _PeerLink) -> None:
        if link.dialer is not None:
            link.dialer.cancel()
            link.dialer = None

    def _spawn(self, work: Awaitable[None]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _dial_loop(self, peer: str, link: _PeerLink) -> None:
        """Keep the outbound channel open, reconnecting with exponential backoff and jitter."""
        backoff = self._settings.dial_min
        while True:
            try:
                channel = await self._rpc.open(
                    link.address,
                    RPC_METHOD,
                    {"from": self._self_id, "to": peer, "lineage": self._events.epoch()},
                    timeout=self._settings.dial_timeout,
                )
            except (TransportError, RemoteError) as error:
                if isinstance(error, RemoteError):
                    self._events.on_refused(peer)
                logger.debug(
                    "cannot connect to raft member: member=%s address=%s error=%s", peer, link.address, error
                )
            else:
                if channel.peer.node_id == node_id_of(peer):
                    backoff = self._settings.dial_min
                    await self._read_loop(peer, link, channel, outbound=True)
                else:
                    logger.warning(
                        "wrong node at raft member's address: node=%s member=%s", channel.peer.node_id, peer
                    )
                    await _close(channel)
            await asyncio.sleep(backoff * self._entropy.uniform(0.5, 1.5))
            backoff = min(2 * backoff, self._settings.dial_max)

    async def _serve(self, channel: Channel, hello: Body) -> None:
        """Serve an inbound channel after checking both member IDs and the log epoch.

        A failed check rejects the channel explicitly. If it were just closed, the peer would keep
        reconnecting without backoff.
        """
        peer = str(hello.get("from", ""))
        ids_match = hello.get("to") == self._self_id and node_id_of(peer) == channel.peer.node_id
        if not self._running:
            raise RemoteError("Unavailable", "the Raft log is not running on this node")
        if not peer or peer == self._self_id or not ids_match:
            raise RemoteError("Unavailable", "Raft member ID mismatch")
        if not self._events.accepts_peer(peer, hello.get("lineage")):
            raise RemoteError(
                "Unavailable",
                "log epoch mismatch: one of the two clusters was restarted with --force-new-cluster",
            )
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            link = self._get_link(peer)
            link.epoch = hello.get("lineage")
            await self._read_loop(peer, link, channel, outbound=False)
        finally:
            self._tasks.discard(task)

    async def _read_loop(self, peer: str, link: _PeerLink, channel: Channel, *, outbound: bool) -> None:
        """Read a channel until it breaks."""
        first = link.channel() is None
        replaced = link.outbound if outbound else link.inbound
        if outbound:
            link.outbound = channel
        else:
            link.inbound = channel
        if replaced is not None:
            await _close(replaced)
        if first:
            self._events.on_connected(peer)
        try:
            while True:
                body = await channel.recv()
                message = validate(body)
                if message is None and is_unknown_type(body):
                    continue
                if message is None:
                    logger.warning("malformed raft message, disconnecting: member=%s", peer)
                    return
                await self._events.on_message(peer, message)
        except TransportError as error:
            logger.debug("raft connection lost: member=%s error=%s", peer, error)
        finally:
            self._detach(peer, link, channel)
            await _close(channel)

    def _detach(self, peer: str, link: _PeerLink, channel: Channel) -> None:
        if link.channel() is channel:
            link.queue.clear()
        if link.outbound is channel:
            link.outbound = None
        elif link.inbound is channel:
            link.inbound = None
        else:
            return
        if link.channel() is None and self._running:
            self._events.on_disconnected(peer)

    async def _send_loop(self, link: _PeerLink) -> None:
        """Send queued messages in order. On an error, close the channel; its read loop cleans up."""
        while True:
            await link.has_queued.wait()
            link.has_queued.clear()
            while link.queue:
                channel = link.channel()
                body = link.queue.popleft()
                if channel is None:
                    continue
                link.sending = True
                try:
                    await channel.send(body)
                except TransportError:
                    await _close(channel)
                finally:
                    link.sending = False


async def _close(channel: Channel) -> None:
    """Close the channel, ignoring errors from one that is already broken."""
    try:
        await channel.close()
    except TransportError as error:
        logger.debug("cannot close raft channel: error=%s", error)
