"""Heartbeat monitoring on the leader.

Missed heartbeats are committed as node observations. `plan.liveness` decides what happens to the node.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.model.commands import AnyCommand, ObserveNode, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import node_id_of
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes import liveness
from swarmpy.ports import Clock, ReplicatedLog
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.lateness import slowdown
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

HEARTBEATS_PER_PERIOD = 5
"""Heartbeats that an agent sends per period: one per second with the default period of 5 s."""
SUSPECT_FRACTION = 0.4
"""Fraction of the period without a message after which a node is suspect (2 s by default)."""
MAX_CHECK_INTERVAL = 5.0
"""Maximum seconds between checks, because a long heartbeat period may be shortened at any time."""
MAX_SKIPPED_CHECKS = 3
"""Maximum number of consecutive checks that are skipped because the leader itself was late."""

Submit = Callable[[AnyCommand], Awaitable[Result]]


class HeartbeatMonitor:
    """Detects unresponsive nodes. `sessions` is the dispatcher's mapping of open sessions by node ID."""

    def __init__(
        self,
        sessions: Mapping[str, Session],
        submit: Submit,
        state: Callable[[], ClusterState],
        clock: Clock,
        log: ReplicatedLog,
        prober: TcpProber,
    ) -> None:
        self._sessions = sessions
        self._submit = submit
        self._state = state
        self._clock = clock
        self._log = log
        self._prober = prober

    @property
    def period(self) -> float:
        """The cluster's configured heartbeat period, in seconds."""
        return liveness.heartbeat_period(self._state())

    async def run(self) -> None:
        """Check for unresponsive nodes until cancelled."""
        async with TaskGroup() as group:
            group.create_task(self._prober.run(self._check_interval))
            await self._run()

    def _check_interval(self) -> float:
        return min(self.period / HEARTBEATS_PER_PERIOD / 2, MAX_CHECK_INTERVAL)

    async def _run(self) -> None:
        late_count = 0
        while True:
            # After a local stall, heartbeats may be waiting unread, so skip the check. Limit the skips so
            # that a leader that is always late still detects dead nodes.
            if not 0 < late_count <= MAX_SKIPPED_CHECKS:
                await self.check_nodes()
                late_count = 0
            interval = self._check_interval()
            due = self._clock.monotonic() + interval
            await asyncio.sleep(coalesced(interval))
            late_count = late_count + 1 if self._clock.monotonic() - due > interval else 0

    async def check_nodes(self) -> None:
        """Mark unresponsive nodes as disconnected and responsive nodes as ready."""
        threshold = SUSPECT_FRACTION * self.period * slowdown()
        now = self._clock.monotonic()
        nodes = self._state().nodes
        # Submit concurrently, so that nodes that fail together do not wait for each other's commits.
        async with TaskGroup() as group:
            for session in self._sessions.values():
                silent_for, node = now - session.last_seen, nodes.get(session.node_id)
                if session.suspect or session.send_lock.locked() or not session.registered.is_set():
                    continue  # during a send, heartbeats arrive late; the transport detects a dead peer
                if silent_for > max(threshold, SUSPECT_FRACTION * session.period):
                    session.suspect = True
                    group.create_task(self._mark_disconnected(session.node_id, silent_for))
                elif node is not None and node.status.state is not NodeState.READY:
                    group.create_task(self._mark_ready(session))
        # A new leader gives all nodes a grace period, but Raft already shows how long a manager has been
        # unresponsive. This matters most for the previous leader.
        raft_silence = {
            node_id_of(member_id): seconds
            for member_id, seconds in self._log.status().since_last_contact.items()
        }
        async with TaskGroup() as group:
            for node in self._state().nodes:
                if not self._is_unresponsive(node.id):
                    continue
                if node.status.state is NodeState.READY:
                    group.create_task(self._mark_disconnected(node.id, 0.0))
                elif node.status.state is NodeState.UNKNOWN:
                    silent_for = raft_silence.get(node.id, 0.0)
                    if silent_for > threshold:
                        group.create_task(self._mark_disconnected(node.id, silent_for))

    async def observe(
        self, node_id: str, state: NodeState, message: str = "", silent_for: float = 0.0
    ) -> None:
        """Commit a node observation, logging any failure. `silent_for` is the seconds since last contact."""
        observation = ObserveNode(node=node_id, state=state, message=message, silent_ns=int(silent_for * 1e9))
        try:
            await self._submit(observation)
        except ClusterError as error:
            logger.info("cannot record node state: node=%s state=%s error=%s", node_id, state.api_name, error)

    def _is_unresponsive(self, node_id: str) -> bool:
        session = self._sessions.get(node_id)
        return session is None or session.suspect

    async def _mark_disconnected(self, node_id: str, silent_for: float) -> None:
        if self._is_unresponsive(node_id):  # it may have reconnected since
            self._prober.probe(node_id)  # probe first: the commit may use up the remaining timeout
            counted = liveness.cap_silence(self._state(), silent_for)
            await self.observe(node_id, NodeState.DISCONNECTED, "heartbeat failure", counted)

    async def _mark_ready(self, session: Session) -> None:
        """Mark a responsive node as ready. This retries an observation that failed to commit."""
        node = self._state().nodes.get(session.node_id)
        if node is not None and node.status.state is not NodeState.READY:
            await self.observe(session.node_id, NodeState.READY)
