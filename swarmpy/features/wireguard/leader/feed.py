"""Sends each node its tunnel's configuration, and collects the reports. Every manager imports this."""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.model import messages as m
from swarmpy.model.network.diagnostics import Finding
from swarmpy.model.network.tunnels import TunnelConfig, TunnelReport
from swarmpy.model.objects import Node
from swarmpy.ports import RaftError
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.wireguard.leader.reports import follow_tunnels
lazy from swarmpy.features.wireguard.plan import peers
lazy from swarmpy.features.wireguard.plan.config import build
lazy from swarmpy.features.wireguard.streams import ask_nodes

logger = logging.getLogger(__name__)


class TunnelFeed(ManagerPart, SessionFeed):
    """Keeps the latest report of each session, and runs the loop that acts on them."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(LeaderLoop("tunnels", self._follow))
        self._sessions = manager.sessions
        self._control = manager.control
        self._reports = WeakKeyDictionary[Session, TunnelReport]()
        self._reported = asyncio.Event()
        self._inputs: tuple[object, object] = (None, None)
        self._configs: dict[str, TunnelConfig | None] = {}

    def feeds(self) -> Sequence[SessionFeed]:
        """Return this part, which implements `SessionFeed`."""
        return [self]

    async def diagnose(self, state: ClusterState) -> Sequence[Finding]:
        """Ask the nodes about their tunnels, if those carry the overlays."""
        if not (state.cluster and (settings := state.cluster.wireguard) and settings.active):
            return ()
        reports, _ = await ask_nodes(self._control, state)
        return sorted(peers.findings(state, reports, settings.port))

    def affects_all(self, before: ClusterState, after: ClusterState) -> bool:
        """Return whether a node has changed, which is a peer of all others."""
        has_tunnel = after.cluster is not None and after.cluster.wireguard is not None
        return has_tunnel and before.nodes is not after.nodes

    def amend(self, state: ClusterState, node: Node | None, update: m.ClusterUpdate) -> m.ClusterUpdate:
        """Add the node's tunnel configuration, which is cached until the cluster or any node changes."""
        if node is None or node.tunnel is None:
            return update
        cluster, nodes = self._inputs
        if cluster is not state.cluster or nodes is not state.nodes:
            self._inputs = (state.cluster, state.nodes)
            self._configs = {}
        if node.id not in self._configs:
            self._configs[node.id] = build(state, node)
        return replace(update, tunnel=self._configs[node.id])

    def messages(self, state: ClusterState, session: Session) -> Iterable[m.LeaderMessage]:
        """Send nothing more, but forget the report of a node that was told to remove its tunnel."""
        if session.cluster is not None and session.cluster.tunnel is None:
            self._reports.pop(session, None)
        return ()

    def on_message(self, session: Session, message: m.AgentMessage) -> None:
        """Keep a report, and wake the loop."""
        if isinstance(message, TunnelReport):
            self._reports[session] = message
            self._reported.set()

    def _current_reports(self) -> dict[str, TunnelReport]:
        responsive = (session for session in self._sessions.values() if not session.suspect)
        return {one.node_id: self._reports[one] for one in responsive if one in self._reports}

    async def _follow(self, leader: LeaderContext) -> None:
        """Act on the reports from the first one on, so that other clusters never import that code."""
        while True:
            await self._reported.wait()
            self._reported.clear()
            try:
                await follow_tunnels(leader, self._current_reports, self._reported)
            except RaftError:
                raise
            except Exception:  # a node's report must not restart the leader's other loops
                logger.exception("cannot act on tunnel reports, waiting for the next one")
