"""The role service: while this manager leads, makes roles and raft seats what the specs ask for.

Promotion: the role changes at once, the node renews its certificate, starts a manager and asks for its
seat (`control.join_raft`). Demotion: the seat is given up first (the leader hands leadership over before),
then the role changes. What does not belong here: refusing demotions (plan/admission/node).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.manager.membership.reachability import ReachabilityChecker
from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, Result, SetRole
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import member_generation, node_id_of
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node
from swarmpy.plan.admission.node import desired_role
from swarmpy.ports import Body, MemberRemovedError, Peer, RaftError, RaftMember, RemoteError, ReplicatedLog
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

Submit = Callable[[AnyCommand], Awaitable[Result]]

MEMBER_REMOVED = "SeatSpent"
"""The code of a refusal: the node was demoted and promoted again, and takes another seat..."""
EPOCH_MISMATCH = "StrangeLog"
"""...or its log is of another history of this cluster."""
NOT_RAFT_MEMBER = (
    "This node has lost its seat among the managers: it was demoted, or the cluster was begun anew without "
    "it (--force-new-cluster). It keeps its log until it gets a new seat: promote it on another manager "
    "('swarmpy node promote'), after 'swarmpy node demote' where it is listed as a manager."
)
RETRY_INTERVAL = 5.0
"""Seconds between attempts at a change that did not work (Swarm's interval)."""


class RoleManager:
    """Runs while this manager leads."""

    def __init__(
        self, seat: str, log: ReplicatedLog, store: Store, reachability: ReachabilityChecker, submit: Submit
    ) -> None:
        self._member_id, self._log, self._store, self._submit = seat, log, store, submit
        self._reachability = reachability
        self._membership_lock = asyncio.Lock()
        """Held while a seat and the role that goes with it change together."""

    async def run(self) -> None:
        """Reconcile on every change of the world until cancelled."""
        while True:
            state = self._store.state
            converged = True
            for node in state.nodes:
                converged = await self._reconcile_role(node) and converged
            await self._remove_stale_members()
            if converged:
                await self._wait_node_change(state)
            else:
                await asyncio.sleep(RETRY_INTERVAL)

    async def _wait_node_change(self, since: ClusterState) -> None:
        """Wait until a node is another one than in that world: most changes are of tasks."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_INTERVAL):
                while self._store.state.nodes is since.nodes:
                    await self._store.wait_changed(self._store.state.version, timeout=RETRY_INTERVAL)

    async def join_raft(self, peer: Peer, body: Body) -> Body:
        """`control.join_raft`: a manager asks for its seat. {node_id, seat, address, lineage} -> {}. The
        lineage is that of its log, None while that is empty."""
        member_id, address = body.get("seat"), body.get("address")
        if (
            not isinstance(member_id, str)
            or not isinstance(address, str)
            or not address
            or node_id_of(member_id) != peer.node_id
            or member_generation(member_id) < 0
        ):
            raise RemoteError("InvalidArgument", "a seat needs the node's own seat id and an address")
        if body.get("lineage", 0) not in (None, self._log.epoch):
            raise RemoteError(EPOCH_MISMATCH, NOT_RAFT_MEMBER)
        try:
            self._require_manager(peer.node_id)
            self._older_member_ids(member_id)
            if body.get("lineage", 0) is None and self._is_voter(member_id):  # a disk that was put back
                data = {"seat": member_generation(member_id)}
                raise RemoteError(
                    MEMBER_REMOVED, f"manager {peer.node_id} has lost the log of its seat", data
                )
            if not self._is_voter(member_id, address):
                await self._reachability.verify(member_id, address)
            async with self._membership_lock:  # or a demotion that just looked would leave it a seat
                self._require_manager(peer.node_id)
                for old in self._older_member_ids(member_id):  # it gave that one up, and asks with another
                    await self._log.remove_member(old)
                await self._log.add_member(RaftMember(member_id, address, voter=False))
            if not self._is_voter(member_id, address):
                await self._log.add_member(
                    RaftMember(member_id, address)
                )  # may take long; a demotion ends it
            async with self._membership_lock:
                node = self._require_manager(peer.node_id)
                if not self._is_voter(member_id, address):
                    raise RemoteError("Unavailable", f"manager {peer.node_id} was demoted meanwhile")
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=address))
        except MemberRemovedError as removed:
            raise RemoteError(MEMBER_REMOVED, str(removed)) from None
        except RaftError as error:
            raise RemoteError(
                "Unavailable", f"manager {peer.node_id} could not be added at {address}: {error}"
            ) from None
        return {}

    def _older_member_ids(self, member_id: str) -> list[str]:
        """Seats that this manager had before. Raises RefusedError where it has had another one since."""
        others = [item.id for item in self._members_of(node_id_of(member_id)) if item.id != member_id]
        newest = max(map(member_generation, others), default=0)
        if newest > member_generation(member_id):
            data = {"seat": newest}
            raise RemoteError(
                MEMBER_REMOVED, f"manager {node_id_of(member_id)} has had another seat since", data
            )
        return others

    def _require_manager(self, node_id: str) -> Node:
        node = self._store.state.nodes.get(node_id)
        if node is None or {node.role, desired_role(node)} != {Role.MANAGER}:
            raise RemoteError("PermissionDenied", "only a manager may take a seat")
        return node

    def _is_voter(self, member_id: str, address: str = "") -> bool:
        """Whether it has its vote, at that address if one is named."""
        return any(member.voter and member.id == member_id and address in ("", member.address)
                   for member in self._log.status().members)  # fmt: skip

    def _members_of(self, node_id: str) -> list[RaftMember]:
        return [member for member in self._log.status().members if node_id_of(member.id) == node_id]

    async def _reconcile_role(self, node: Node) -> bool:
        """Bring one node's role where it should be; False when that has to be tried again."""
        desired = desired_role(node)
        try:
            if desired is Role.MANAGER and node.role is Role.WORKER:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER))
            elif desired is Role.WORKER and node.role is Role.MANAGER:
                await self._demote(node)
            elif node.role is Role.MANAGER:
                await self._record_membership(node)
        except (RaftError, ClusterError) as error:
            logger.warning("role of node %s could not be changed yet: %s", node.id, error)
            return False
        return True

    async def _record_membership(self, node: Node) -> None:
        """A seat that was taken, or moved, just before the leader was lost is recorded now."""
        for member in self._members_of(node.id):
            if member.voter and member.address != node.manager_address:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=member.address))

    async def _demote(self, node: Node) -> None:
        async with self._membership_lock:
            current = self._store.state.nodes.get(node.id)
            if current is None or desired_role(current) is not Role.WORKER:
                return  # it was taken back while others' seats were changed
            for member in self._members_of(node.id):
                if member.id == self._member_id:
                    await self._log.transfer_leadership()  # the next leader demotes this node
                    return
                await self._log.remove_member(member.id)
            await self._submit(SetRole(node=node.id, role=Role.WORKER))

    async def _remove_stale_members(self) -> None:
        """Members of the log that are no managers give up their seats: nodes that were removed, or demoted
        before their seat was taken."""
        for member_id in [
            member.id for member in self._log.status().members if self._is_stale_member(member.id)
        ]:
            try:
                async with self._membership_lock:
                    if self._is_stale_member(member_id):
                        await self._log.remove_member(member_id)
            except RaftError as error:
                logger.warning("seat of %s, which is no manager, is still taken: %s", member_id, error)

    def _is_stale_member(self, member_id: str) -> bool:
        """Whether that seat is of no manager."""
        state = self._store.state
        node = state.nodes.get(node_id_of(member_id))
        return (
            member_id != self._member_id
            and state.cluster is not None
            and (node is None or node.role is Role.WORKER)
        )
