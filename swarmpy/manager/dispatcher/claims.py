"""Arbitration between machines that present the same node certificate, such as a VM and its clone.

An agent holds one session at a time. If the node's session answers a ping after another machine has claimed
the identity, there are two machines, and the newcomer is the copy. Nothing less counts as proof, because a
copy removes its containers. Without proof, a suspicious newcomer is only asked to try again.
"""

import logging
from collections.abc import Callable, Mapping

import msgspec

from swarmpy.manager.dispatcher.heartbeats import HeartbeatMonitor
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.manager.dispatcher.validation import resolve_node_address
from swarmpy.model import decoding
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.messages import DUPLICATE_REASON, Claim
from swarmpy.plan.nodes import duplicates
from swarmpy.ports import Body, Clock, Peer, RemoteError
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

PING_TIMEOUT = 2.0
"""Seconds to wait for a session that was active just now, in another process and at another address."""
QUICK_TIMEOUT = 0.25
"""Seconds to wait for an answer when the node has probably just rebooted or changed its address."""


class ClaimArbiter:
    """Checks claims against the open `sessions`. `own_instance` is that of the leader's own agent."""

    def __init__(
        self,
        sessions: Mapping[str, Session],
        state: Callable[[], ClusterState],
        clock: Clock,
        heartbeats: HeartbeatMonitor,
        prober: TcpProber,
        own_instance: int,
    ) -> None:
        self._sessions = sessions
        self._state = state
        self._clock = clock
        self._heartbeats = heartbeats
        self._prober = prober
        self._own_instance = own_instance

    async def check_session(self, peer: Peer, claim: Claim | None) -> None:
        """Return if `peer` may replace the node's current session. Raises RemoteError otherwise."""
        if claim is not None and claim.instance == self._own_instance and not self._is_own(peer.node_id):
            return  # the leader is never the copy
        while True:
            holder = self._sessions.get(peer.node_id)
            if holder is not None and await self._is_other_machine(holder, peer, claim):
                raise await self._turn_away(holder, peer, claim)
            await self._defer_if_original_may_return(peer, claim)
            current = self._sessions.get(peer.node_id)
            if current is None or current is holder:  # otherwise another session began meanwhile
                return

    async def check_call(self, peer: Peer, body: Body) -> None:
        """Return if `peer` may act for its node, for example by leaving. Raises RemoteError otherwise."""
        try:
            claim = decoding.convert(body.get("claim"), Claim | None)
        except msgspec.ValidationError as error:
            raise RemoteError("InvalidArgument", f"malformed claim: {error}") from None
        holder = self._sessions.get(peer.node_id)
        if claim is None or (holder is not None and holder.instance == claim.instance):
            return
        if holder is not None and await self._is_other_machine(holder, peer, claim):
            raise self._duplicate_error(holder, peer, claim)
        await self._defer_if_original_may_return(peer, claim)

    def _is_own(self, node_id: str) -> bool:
        holder = self._sessions.get(node_id)
        return holder is not None and holder.instance == self._own_instance

    async def _is_other_machine(self, holder: Session, peer: Peer, claim: Claim | None) -> bool:
        # A VM that was cloned with its memory has the same instance; clones behind NAT have one address.
        same_instance = claim is not None and claim.instance == holder.instance
        same_address = peer.address == holder.channel.peer.address
        if holder.instance is None or holder.suspect or (same_instance and same_address):
            return False
        return await holder.ping(QUICK_TIMEOUT if same_instance or same_address else PING_TIMEOUT)

    async def _defer_if_original_may_return(self, peer: Peer, claim: Claim | None) -> None:
        """Keep the identity for a host that is up but has no session, as just after a leader change."""
        node = self._state().nodes.get(peer.node_id)
        if node is None or claim is None or claim.established:
            return
        if duplicates.may_return(self._clock.now(), node, (self._address(peer, claim), peer.address)) and (
            await self._prober.is_host_up(node, timeout=QUICK_TIMEOUT)
        ):
            raise RemoteError(
                "Unavailable",
                f"this node was last seen at {node.status.address}, where a host still answers: waiting a "
                "few seconds in case this machine is a copy of it",
            )

    async def _turn_away(self, holder: Session, peer: Peer, claim: Claim | None) -> RemoteError:
        original = self._original_address(holder)
        copy = self._copy_address(holder, peer, claim)
        notice = duplicates.notice(original, copy)
        node = self._state().nodes.get(peer.node_id)
        if node is not None and node.status.message != notice:  # the copy may try again
            logger.warning("copy of a node turned away: node=%s original=%s copy=%s", node.id, original, copy)
            await self._heartbeats.observe(node.id, NodeState.READY, notice)
        return self._duplicate_error(holder, peer, claim)

    def _duplicate_error(self, holder: Session, peer: Peer, claim: Claim | None) -> RemoteError:
        return RemoteError(
            "AlreadyExists",
            f"this machine ({self._copy_address(holder, peer, claim)}) is a copy of node {peer.node_id}, "
            f"which is running at {self._original_address(holder)}. To join as a new node, run 'swarmpy "
            "leave --force' here, then the command that 'swarmpy join-token worker' prints on a manager",
            {"reason": DUPLICATE_REASON},
        )

    def _address(self, peer: Peer, claim: Claim | None) -> str:
        node = self._state().nodes.get(peer.node_id)
        known = node.status.address if node is not None else ""
        return resolve_node_address(claim.address if claim else "", peer.address, known)

    def _original_address(self, holder: Session) -> str:
        return self._address(holder.channel.peer, holder.claim)

    def _copy_address(self, holder: Session, peer: Peer, claim: Claim | None) -> str:
        """Return the copy's advertised address, or its source address if it advertises the original's."""
        address = self._address(peer, claim)
        return peer.address if address == self._original_address(holder) else address
