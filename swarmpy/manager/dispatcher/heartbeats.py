"""Heartbeats: while this manager leads, turns the silence of nodes into observations of them.

What belongs here: how often agents beat, looking for who is not heard, recording it. What does not: sessions
and what is said there (dispatcher.py), what happens to a silent node (plan/liveness).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.model.commands import AnyCommand, ObserveNode, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import node_id_of
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan import liveness
from swarmpy.ports import Clock, ReplicatedLog
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

HEARTBEATS_PER_PERIOD = 5
"""An agent beats this often per heartbeat period (5 s by default: once a second)."""
SUSPECT_FRACTION = 0.4
"""Share of the heartbeat period after which a silent node is suspect (2 s by default)."""
MAX_CHECK_INTERVAL = 5.0
"""Seconds between two looks for silent nodes, at most: a long heartbeat may be shortened meanwhile."""
MAX_SKIPPED_CHECKS = 3
"""So many looks for silent nodes in a row are left out where they come late."""

Submit = Callable[[AnyCommand], Awaitable[Result]]


class HeartbeatMonitor:
    """`sessions` are the live ones by node id, as the dispatcher keeps them."""

    def __init__(
        self,
        sessions: Mapping[str, Session],
        submit: Submit,
        state: Callable[[], ClusterState],
        clock: Clock,
        log: ReplicatedLog,
        prober: TcpProber,
    ) -> None:
        self._sessions, self._submit, self._state = sessions, submit, state
        self._clock, self._log, self._prober = clock, log, prober

    @property
    def period(self) -> float:
        """The heartbeat period that the cluster wants, in seconds."""
        return liveness.heartbeat_period(self._state())

    async def run(self) -> None:
        """Look for silent nodes until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._prober.run(self._check_interval))
            await self._run()

    def _check_interval(self) -> float:
        return min(self.period / HEARTBEATS_PER_PERIOD / 2, MAX_CHECK_INTERVAL)

    async def _run(self) -> None:
        late_count = 0
        while True:
            # After a pause of its own this manager has still to read what nodes said meanwhile. But one
            # that is always late must find the dead, too.
            if not 0 < late_count <= MAX_SKIPPED_CHECKS:
                await self.check_nodes()
                late_count = 0
            interval = self._check_interval()
            due = self._clock.monotonic() + interval
            await asyncio.sleep(interval)
            late_count = late_count + 1 if self._clock.monotonic() - due > interval else 0

    async def check_nodes(self) -> None:
        """Record who is silent now, and who is heard though the world has it otherwise."""
        threshold, now, nodes = SUSPECT_FRACTION * self.period, self._clock.monotonic(), self._state().nodes
        # All at once: nodes that are lost together would else wait for each other's commits.
        async with asyncio.TaskGroup() as group:
            for session in self._sessions.values():
                silent_for, node = now - session.last_seen, nodes.get(session.node_id)
                if session.suspect or session.send_lock.locked() or not session.registered.is_set():
                    continue  # who is being told something is heard after it; the wire says if he is gone
                if silent_for > max(threshold, SUSPECT_FRACTION * session.period):
                    session.suspect = True
                    group.create_task(self._mark_disconnected(session.node_id, silent_for))
                elif node is not None and node.status.state is not NodeState.READY:
                    group.create_task(self._mark_ready(session))
        # A leader that begins waits for all nodes, but it knows since when a manager is silent: the one that
        # led before it, above all.
        raft_silence = {
            node_id_of(member_id): seconds
            for member_id, seconds in self._log.status().since_last_contact.items()
        }
        async with asyncio.TaskGroup() as group:
            for node in self._state().nodes:
                if not self._is_unresponsive(node.id):
                    continue
                if node.status.state is NodeState.READY:
                    group.create_task(self._mark_disconnected(node.id, 0.0))
                elif (
                    node.status.state is NodeState.UNKNOWN
                    and (silent_for := raft_silence.get(node.id, 0.0)) > threshold
                ):
                    group.create_task(self._mark_disconnected(node.id, silent_for))

    async def observe(
        self, node_id: str, state: NodeState, message: str = "", silent_for: float = 0.0
    ) -> None:
        """Record what was seen of a node, if that works; `silent`: for how many seconds it was so already."""
        observation = ObserveNode(node=node_id, state=state, message=message, silent_ns=int(silent_for * 1e9))
        try:
            await self._submit(observation)
        except ClusterError as error:
            logger.info("node %s could not be recorded as %s: %s", node_id, state.api_name, error)

    def _is_unresponsive(self, node_id: str) -> bool:
        session = self._sessions.get(node_id)
        return session is None or session.suspect

    async def _mark_disconnected(self, node_id: str, silent_for: float) -> None:
        if self._is_unresponsive(node_id):  # it may have come since
            self._prober.probe(node_id)  # at once: much of its time is over, and the commit may take the rest
            counted = liveness.cap_silence(self._state(), silent_for)
            await self.observe(node_id, NodeState.DISCONNECTED, "heartbeat failure", counted)

    async def _mark_ready(self, session: Session) -> None:
        """A node that is heard is ready: an observation that could not be recorded is made again."""
        node = self._state().nodes.get(session.node_id)
        if node is not None and node.status.state is not NodeState.READY:
            await self.observe(session.node_id, NodeState.READY)
