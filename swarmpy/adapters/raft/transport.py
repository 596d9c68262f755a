"""Connections between members: one outgoing channel to each, and whatever the others opened to us.

What belongs here: dialling with backoff, reading, sending in order, identity. What does not: what the
messages mean (consensus/core.py) and when they may leave (driver.py).

A peer is a seat (model.ids): the hello names the caller's seat, whose node must be the one that the
certificate names (`channel.peer.node_id`); bodies carry no name. It names the log's lineage, too: two
histories that contradict each other are never mixed.

We send on our own channel, or on the peer's while ours is not open (a joining member learns addresses only
from the log). A connection is up while any channel is; when one breaks, what waited to be sent is dropped.
"""

from __future__ import annotations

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
    """Who is told. `message` may wait: the channel is read no further until it returns."""

    async def on_message(self, peer: str, body: dict[str, Any]) -> None:
        """A well-formed message arrived."""

    def epoch(self) -> int | None:
        """That of the log, for the hello."""

    def accepts_peer(self, peer: str, epoch: object) -> bool:
        """Whether to hear a peer whose log is of that lineage (None: it has none yet)."""

    def on_connected(self, peer: str) -> None:
        """The first channel to or from the peer opened."""

    def on_disconnected(self, peer: str) -> None:
        """The last one closed."""

    def on_refused(self, peer: str) -> None:
        """The peer refused a channel: its log does not run, and its machine does."""


@dataclass(slots=True)
class _PeerLink:
    """Everything about one peer."""

    address: str = ""
    epoch: object = None
    """What the peer said of its log when it opened its channel."""
    outbound: Channel | None = None
    inbound: Channel | None = None
    dialer: asyncio.Task[None] | None = None
    sender: asyncio.Task[None] | None = None
    queue: deque[Mapping[str, Any]] = field(default_factory=deque)
    has_queued: asyncio.Event = field(default_factory=asyncio.Event)
    sending: bool = False
    """Whether the sender waits with one that is not in the queue any more."""

    def channel(self) -> Channel | None:
        """The channel to send on."""
        return self.outbound or self.inbound


class PeerTransport:
    """The members' connections over a Wire."""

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
        """Accept channels from now on."""
        self._running = True
        self._rpc.on_channel(RPC_METHOD, self._serve)

    async def stop(self) -> None:
        """Close everything."""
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
        """Dial these members and no others; channels that others opened stay. Who is no member and has none
        is forgotten: each seat is another peer, and years have many."""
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
                self.disconnect(peer)  # this log knows its lineage only since now
            if peer not in addresses and link.channel() is None:
                self._remove_link(peer)

    def send(self, peer: str, body: Mapping[str, Any]) -> None:
        """Send a message, or queue it behind others; it is dropped when there is no connection."""
        link = self._links.get(peer)
        channel = link.channel() if link is not None else None
        if link is None or channel is None:
            return
        if not link.queue and not link.sending and channel.try_send(body):
            return
        if len(link.queue) >= _MAX_QUEUE:
            logger.warning("%s takes nothing any more; breaking the connection", peer)
            self.disconnect(peer)
            return
        link.queue.append(body)
        link.has_queued.set()

    def disconnect(self, peer: str) -> None:
        """Break the connection to this peer (it will be dialled again when it is a member)."""
        link = self._links.get(peer)
        if link is not None:
            for channel in (link.outbound, link.inbound):
                if channel is not None:
                    self._spawn(_close(channel))

    # -------------------------------------------------- inside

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
        """Keep our channel to the peer open. Backoff doubles, with jitter, and starts anew on success."""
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
                logger.debug("%s at %s cannot be reached: %s", peer, link.address, error)
            else:
                if channel.peer.node_id == node_id_of(peer):
                    backoff = self._settings.dial_min
                    await self._read_loop(peer, link, channel, outbound=True)
                else:
                    logger.warning("%s answers where %s should", channel.peer.node_id, peer)
                    await _close(channel)
            await asyncio.sleep(backoff * self._entropy.uniform(0.5, 1.5))
            backoff = min(2 * backoff, self._settings.dial_max)

    async def _serve(self, channel: Channel, hello: Body) -> None:
        """A channel that another manager opened. It speaks for its own node, and means this seat. Who is not
        served is refused: where the channel just ended, it would be dialled again at once, for ever."""
        peer = str(hello.get("from", ""))
        ids_match = hello.get("to") == self._self_id and node_id_of(peer) == channel.peer.node_id
        if not self._running:
            raise RemoteError("Unavailable", "the log does not run here")
        if not peer or peer == self._self_id or not ids_match:
            raise RemoteError("Unavailable", "another seat was meant than the one that is here")
        if not self._events.accepts_peer(peer, hello.get("lineage")):
            raise RemoteError("Unavailable", "one of the two clusters was begun anew")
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
                    logger.warning("%s sent a malformed message; breaking the connection", peer)
                    return
                await self._events.on_message(peer, message)
        except TransportError as error:
            logger.debug("the connection to %s broke: %s", peer, error)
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
        """Send what is queued, in order. A channel that does not take it is closed; its reader cleans."""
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
    """Close; a channel that cannot even be closed is broken, which is what was wanted."""
    try:
        await channel.close()
    except TransportError as error:
        logger.debug("closing a broken channel: %s", error)
