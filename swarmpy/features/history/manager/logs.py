"""A manager's part in keeping logs: it stores other nodes' copies and, as the leader, sends the settings."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from weakref import WeakKeyDictionary

import msgspec
from msgspec.structs import replace

from swarmpy.features.history.plan.log_retention import as_routed, is_excluded, is_own, log_settings
from swarmpy.features.history.port.logs import KeptLogs
from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.model import decoding
from swarmpy.model.messages import LeaderMessage, LogSettings
from swarmpy.model.streams.kept_logs import Copied, Copies
from swarmpy.ports import Body, CallHandler, Peer, RemoteError
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
lazy from swarmpy.features.history.plan.log_loss import keeps_copies

COPY_BYTES_PER_SECOND = 4 << 20
"""For all nodes together, because the Raft log is on the same disk."""


class SettingsFeed(SessionFeed):
    """Sends `LogSettings` when a session begins and when they change."""

    def __init__(self) -> None:
        self._sent = WeakKeyDictionary[Session, LogSettings]()
        self._basis = ClusterState()
        self._settings = LogSettings()

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether a service has opted in or out, or has got or lost its routes."""
        for key in changed_ids(before.services, after.services):
            old = before.services.get(key)
            new = after.services.get(key)
            if is_excluded(old) != is_excluded(new) or as_routed(old) != as_routed(new):
                return True
        return False

    def messages(self, state: ClusterState, session: Session) -> Iterable[LeaderMessage]:
        """Yield the settings, unless the agent has them."""
        if state.cluster is not self._basis.cluster or self.affects_all(self._basis, state):
            self._settings = log_settings(state)
        self._basis = state
        if session.node_id in state.nodes and self._sent.get(session) != self._settings:
            self._sent[session] = self._settings
            yield self._settings


class LogCopies(ManagerPart):
    """Serves `history.copy`. The copies share the store, and so the size limit, of the node's own logs."""

    def __init__(self, manager: ManagerContext, logs: KeptLogs) -> None:
        super().__init__()
        self._node_id = manager.node_id
        self._store = manager.store
        self._logs = logs
        self._senders: set[str] = set()
        self._next_turn = 0.0

    def calls(self) -> Mapping[str, CallHandler]:
        """Return the handlers that store copies and count them."""
        return {"history.copy": self._receive, "history.copied": self._count}

    def feeds(self) -> Sequence[SessionFeed]:
        """Return the feed of the settings."""
        return [SettingsFeed()]

    async def _receive(self, peer: Peer, body: Body) -> Body:
        state = self._store.state
        node = state.nodes.get(peer.node_id)
        if node is None:
            raise RemoteError("Unavailable", "this manager does not know the node yet")
        if node.id in self._senders:
            raise RemoteError("Unavailable", "the node's last copies are still being stored")
        self._senders.add(node.id)
        try:
            chunks = [
                replace(chunk, source=replace(chunk.source, node_name=node.hostname))
                for chunk in decoding.convert(body, Copies).chunks
                if is_own(state, node.id, chunk.source)
            ]
            await self._wait_for_turn(sum(len(chunk.data) for chunk in chunks))
            await self._logs.add_copies(chunks)
        except msgspec.ValidationError as error:
            raise RemoteError("InvalidArgument", f"malformed copies: {error}") from None
        except OSError as error:
            raise RemoteError("Unavailable", f"cannot store copies: {error.strerror}") from None
        finally:
            self._senders.discard(node.id)
        return {}

    async def _count(self, peer: Peer, _body: Body) -> Body:
        is_reliable = keeps_copies(self._store.state.nodes.get(self._node_id))
        try:
            inventory = await self._logs.inventory() if is_reliable else {}
        except OSError as error:
            raise RemoteError("Unavailable", f"cannot read the history: {error.strerror}") from None
        hours = [
            (hour, one.lines) for hour in inventory for one in inventory[hour] if one.node == peer.node_id
        ]
        reply: Body = msgspec.to_builtins(Copied(hours))
        return reply

    async def _wait_for_turn(self, size: int) -> None:
        now = asyncio.get_running_loop().time()
        turn = max(now, self._next_turn)
        self._next_turn = turn + size / COPY_BYTES_PER_SECOND
        await asyncio.sleep(turn - now)
