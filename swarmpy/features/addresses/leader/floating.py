"""Sends each node its floating addresses, and records the nodes' reports. The leader elects no holder."""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from weakref import WeakKeyDictionary

from swarmpy.features.addresses.plan.members import assignments, record_reports
from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.model import messages as m
from swarmpy.model.commands import ReportFloating
from swarmpy.model.errors import ClusterError
from swarmpy.model.network.floating import FloatingAssignments, FloatingReport
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

MIN_INTERVAL = 0.25
"""Seconds between records, which bounds the writes that a node's reports can cause."""
MAX_INTERVAL = 2.0
"""Seconds between checks for nodes that have lost their session, or were removed."""


class FloatingFeed(ManagerPart, SessionFeed):
    """Keeps what each session was sent and has reported. `loops` are the feature's other loops."""

    def __init__(self, manager: ManagerContext, *loops: LeaderLoop) -> None:
        super().__init__(LeaderLoop("floating-addresses", self._record), *loops)
        self._sessions = manager.sessions
        self._sent = WeakKeyDictionary[Session, FloatingAssignments]()
        self._reports = WeakKeyDictionary[Session, FloatingReport]()
        self._reported = asyncio.Event()

    def feeds(self) -> Sequence[SessionFeed]:
        """Return itself."""
        return [self]

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether an address has changed, or a node that may be eligible for one."""
        if before.addresses is not after.addresses:
            return True
        return len(after.addresses) > 0 and before.nodes is not after.nodes

    def messages(self, state: ClusterState, session: Session) -> Iterable[m.LeaderMessage]:
        """Send the node's addresses if they have changed. One that never had any gets nothing."""
        node = state.nodes.get(session.node_id)
        if node is None:
            return ()
        wanted = assignments(state, node)
        is_concerned = wanted.addresses or session in self._sent or session in self._reports
        if not is_concerned or wanted == self._sent.get(session):
            return ()
        self._sent[session] = wanted
        return [wanted]

    def on_message(self, session: Session, message: m.AgentMessage) -> None:
        """Keep a report. It may name an address that was removed while the node was away."""
        if isinstance(message, FloatingReport):
            self._reports[session] = message
            self._reported.set()
            session.dirty.set()

    async def _record(self, leader: LeaderContext) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(MAX_INTERVAL if len(leader.state.addresses) else None):
                    await self._reported.wait()
            self._reported.clear()
            reports = {
                node_id: self._reports[session]
                for node_id, session in self._sessions.items()
                if session in self._reports and not session.suspect
            }
            if record_reports(leader.state, reports):
                try:
                    await leader.submit(ReportFloating(reports=reports))
                except ClusterError as error:
                    logger.info("cannot record floating addresses: error=%s", error)
            await asyncio.sleep(MIN_INTERVAL)
