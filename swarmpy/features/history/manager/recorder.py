"""Records events on every manager, as it applies the Raft log, so that none is lost with a leader."""

import asyncio
import logging
from collections import deque
from functools import partial

from swarmpy.features.history.manager.collector import Collector
from swarmpy.features.history.manager.record_writer import RecordWriter
from swarmpy.features.history.plan import events
from swarmpy.features.history.plan.settings import enabled
from swarmpy.features.history.port.records import RecordStore
from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.model.ids import node_id_of
from swarmpy.model.streams.records import Event
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

MAX_PENDING = 10_000
WRITE_INTERVAL = 1.0
ELECTION_DELAY = 3.0
"""Seconds after which a new leader knows whether the previous one still answers."""
RESTART_DELAY = 60.0


class Recorder(ManagerPart):
    """Derives and stores events, and runs the collector while this manager leads."""

    def __init__(self, manager: ManagerContext, store: RecordStore) -> None:
        super().__init__(LeaderLoop("history-figures", self._lead))
        self._manager = manager
        self._store = store
        self._writer = RecordWriter(store)
        self._pending: deque[Event] = deque(maxlen=MAX_PENDING)
        self._has_pending = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._previous_leader = ""

    def start(self) -> None:
        """Begin to follow the cluster state."""
        self._task = asyncio.create_task(self._run(), name="history-events")

    async def stop(self) -> None:
        """Stop following it."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def _on_change(self, old: ClusterState, new: ClusterState) -> None:
        if old.nodes is not new.nodes:  # as at the start of every term
            leader = node_id_of(self._manager.log.status().leader or "")
            if leader not in ("", self._manager.node_id):
                self._previous_leader = leader
        if not enabled(old) or not enabled(new):
            return
        try:
            self._pending.extend(events.between(old, new))
        except Exception:  # the history must never stop a manager from applying its log
            logger.exception("cannot derive events: version=%d", new.version)
        if self._pending:
            self._has_pending.set()

    async def _run(self) -> None:
        unwatch = self._manager.store.watch(self._on_change)
        try:
            while True:
                await self._has_pending.wait()
                self._has_pending.clear()
                pending = list(self._pending)
                self._pending.clear()
                await self._store.run(partial(self._writer.add_events, pending))
                await asyncio.sleep(WRITE_INTERVAL)
        finally:
            unwatch()

    async def _lead(self, leader: LeaderContext) -> None:
        await self._record_election(leader)
        while True:
            with leader.watch(lambda old, new: old.cluster is not new.cluster) as watch:
                await watch.wait_until(enabled)
            try:
                await Collector(self._manager.node_id, leader, self._store).run()
            except Exception:  # otherwise all of the leader's loops would start again
                logger.exception("collection of figures failed, retrying")
                await asyncio.sleep(RESTART_DELAY)

    async def _record_election(self, leader: LeaderContext) -> None:
        """Record that this manager has taken over from another. The collector copies that to the rest."""
        at = leader.now()
        previous = leader.state.nodes.get(self._previous_leader)
        own = leader.state.nodes.get(self._manager.node_id)
        self._previous_leader = ""
        if previous is None or own is None or not enabled(leader.state):
            return
        await asyncio.sleep(ELECTION_DELAY)
        answers = previous.id in map(node_id_of, self._manager.log.status().reachable)
        event = events.of_election(at, own, None if answers else previous)
        await self._store.run(partial(self._writer.add_events, [event]))
