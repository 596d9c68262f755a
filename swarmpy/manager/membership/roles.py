"""Role manager: reconciles node roles and Raft membership with the node specs, on the leader.

On promotion the role changes first. The node then renews its certificate, starts a manager and requests Raft
membership (`control.join_raft`). On demotion the Raft member is removed first, after a leadership transfer if
it is the leader, and then the role changes.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.membership.reachability import ReachabilityChecker
from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, Result, SetRole
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import member_generation, node_id_of
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node
from swarmpy.plan.admission.node import desired_role
from swarmpy.ports import Body, MemberRemovedError, Peer, RaftError, RaftMember, RemoteError, ReplicatedLog
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

Submit = Callable[[AnyCommand], Awaitable[Result]]

MEMBER_REMOVED = "SeatSpent"
"""Error code: the member ID can no longer be used, as after a demotion. The node must use a new one."""
EPOCH_MISMATCH = "StrangeLog"
"""Error code: the node's Raft log belongs to a different log epoch of this cluster."""
NOT_RAFT_MEMBER = (
    "This node is no longer a Raft member: it was demoted, or the cluster was re-created without it "
    "(--force-new-cluster). Its Raft log is kept until it becomes a member again. Run 'swarmpy node "
    "promote' on another manager, after 'swarmpy node demote' if this node is still listed as a "
    "manager."
)
RETRY_INTERVAL = 5.0
"""Seconds between attempts at a failed role change, as in Swarm."""


class RoleManager:
    """Reconciles roles and Raft members while this manager is the leader."""

    def __init__(
        self,
        member_id: str,
        log: ReplicatedLog,
        store: Store,
        reachability: ReachabilityChecker,
        submit: Submit,
    ) -> None:
        self._member_id = member_id
        self._log = log
        self._store = store
        self._submit = submit
        self._reachability = reachability
        self._membership_lock = asyncio.Lock()
        """Held while Raft membership and the matching role change together."""

    async def run(self, leader: LeaderContext) -> None:
        """Reconcile after every node change until cancelled."""
        while True:
            state = leader.state
            converged = True
            for node in state.nodes:
                converged = await self._reconcile_role(node) and converged
            await self._remove_stale_members()
            if converged:
                await self._wait_node_change(leader, state)
            else:
                await asyncio.sleep(RETRY_INTERVAL)

    async def _wait_node_change(self, leader: LeaderContext, since: ClusterState) -> None:
        """Wait up to RETRY_INTERVAL for a node to change, ignoring the far more frequent task changes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_INTERVAL):
                await leader.wait_until(lambda state: state.nodes is not since.nodes)

    async def join_raft(self, peer: Peer, body: Body) -> Body:
        """Serve `control.join_raft`: add a manager as a Raft member. {node_id, seat, address, lineage} -> {}.

        `seat` is the member ID. `lineage` is the log epoch, or None if the manager's log is empty.
        """
        member_id = body.get("seat")
        address = body.get("address")
        if (
            not isinstance(member_id, str)
            or not isinstance(address, str)
            or not address
            or node_id_of(member_id) != peer.node_id
            or member_generation(member_id) < 0
        ):
            raise RemoteError(
                "InvalidArgument", "joining Raft requires the node's own member ID and an address"
            )
        if body.get("lineage", 0) not in (None, self._log.epoch):
            raise RemoteError(EPOCH_MISMATCH, NOT_RAFT_MEMBER)
        try:
            self._require_manager(peer.node_id)
            self._older_member_ids(member_id)
            if body.get("lineage", 0) is None and self._is_voter(member_id):  # a restored disk
                data = {"seat": member_generation(member_id)}
                raise RemoteError(
                    MEMBER_REMOVED, f"manager {peer.node_id} is a Raft voter but has lost its log", data
                )
            if not self._is_voter(member_id, address):
                await self._reachability.verify(member_id, address)
            async with self._membership_lock:  # a concurrent demotion would miss the new member
                self._require_manager(peer.node_id)
                for old in self._older_member_ids(member_id):  # superseded by the new member ID
                    await self._log.remove_member(old)
                await self._log.add_member(RaftMember(member_id, address, voter=False))
            if not self._is_voter(member_id, address):
                await self._log.add_member(
                    RaftMember(member_id, address)
                )  # waits for catch-up; a demotion aborts it
            async with self._membership_lock:
                node = self._require_manager(peer.node_id)
                if not self._is_voter(member_id, address):
                    raise RemoteError("Unavailable", f"manager {peer.node_id} was demoted while joining")
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=address))
        except MemberRemovedError as removed:
            raise RemoteError(MEMBER_REMOVED, str(removed)) from None
        except RaftError as error:
            raise RemoteError(
                "Unavailable", f"cannot add manager {peer.node_id} at {address}: {error}"
            ) from None
        return {}

    def _older_member_ids(self, member_id: str) -> list[str]:
        """Return the node's earlier member IDs. Raises RemoteError if it has one newer than `member_id`."""
        others = [item.id for item in self._members_of(node_id_of(member_id)) if item.id != member_id]
        newest = max(map(member_generation, others), default=0)
        if newest > member_generation(member_id):
            data = {"seat": newest}
            raise RemoteError(
                MEMBER_REMOVED, f"manager {node_id_of(member_id)} already has a newer Raft member ID", data
            )
        return others

    def _require_manager(self, node_id: str) -> Node:
        node = self._store.state.nodes.get(node_id)
        if node is None or {node.role, desired_role(node)} != {Role.MANAGER}:
            raise RemoteError("PermissionDenied", "only a manager can become a Raft member")
        return node

    def _is_voter(self, member_id: str, address: str = "") -> bool:
        """Return whether the member is a voter, at `address` if one is given."""
        return any(
            member.voter and member.id == member_id and address in ("", member.address)
            for member in self._log.status().members
        )

    def _members_of(self, node_id: str) -> list[RaftMember]:
        return [member for member in self._log.status().members if node_id_of(member.id) == node_id]

    async def _reconcile_role(self, node: Node) -> bool:
        """Move a node toward its desired role. Return False if this must be retried."""
        desired = desired_role(node)
        try:
            if desired is Role.MANAGER and node.role is Role.WORKER:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER))
            elif desired is Role.WORKER and node.role is Role.MANAGER:
                await self._demote(node)
            elif node.role is Role.MANAGER:
                await self._record_membership(node)
        except (RaftError, ClusterError) as error:
            logger.warning("node role change failed, retrying: node=%s error=%s", node.id, error)
            return False
        return True

    async def _record_membership(self, node: Node) -> None:
        """Record a member that was added or changed address just before the previous leader failed."""
        for member in self._members_of(node.id):
            if member.voter and member.address != node.manager_address:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=member.address))

    async def _demote(self, node: Node) -> None:
        async with self._membership_lock:
            current = self._store.state.nodes.get(node.id)
            if current is None or desired_role(current) is not Role.WORKER:
                return  # the demotion was reverted while waiting for the lock
            for member in self._members_of(node.id):
                if member.id == self._member_id:
                    await self._log.transfer_leadership()  # the next leader demotes this node
                    return
                await self._log.remove_member(member.id)
            await self._submit(SetRole(node=node.id, role=Role.WORKER))

    async def _remove_stale_members(self) -> None:
        """Remove Raft members that are not managers: nodes that were removed, or demoted while joining."""
        for member_id in [
            member.id for member in self._log.status().members if self._is_stale_member(member.id)
        ]:
            try:
                async with self._membership_lock:
                    if self._is_stale_member(member_id):
                        await self._log.remove_member(member_id)
            except RaftError as error:
                logger.warning("cannot remove stale raft member: member=%s error=%s", member_id, error)

    def _is_stale_member(self, member_id: str) -> bool:
        """Return whether the member's node was removed or is a worker."""
        state = self._store.state
        node = state.nodes.get(node_id_of(member_id))
        return (
            member_id != self._member_id
            and state.cluster is not None
            and (node is None or node.role is Role.WORKER)
        )
