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

from swarmpy.manager.membership.reachability import Reach
from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, Result, SetRole
from swarmpy.model.errors import Refusal
from swarmpy.model.ids import node_of, seat_number
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node
from swarmpy.plan.admission.node import effective_role
from swarmpy.ports import Body, Log, LogError, Member, Peer, RefusedError, SeatSpentError
from swarmpy.state.snapshot import Snapshot

logger = logging.getLogger(__name__)

Submit = Callable[[AnyCommand], Awaitable[Result]]

SEAT_SPENT = "SeatSpent"
"""The code of a refusal: the node was demoted and promoted again, and takes another seat..."""
STRANGE_LOG = "StrangeLog"
"""...or its log is of another history of this cluster."""
UNSEATED = (
    "This node has lost its seat among the managers: it was demoted, or the cluster was begun anew without "
    "it (--force-new-cluster). It keeps its log until it gets a new seat: promote it on another manager "
    "('swarmpy node promote'), after 'swarmpy node demote' where it is listed as a manager."
)
RETRY = 5.0
"""Seconds between attempts at a change that did not work (Swarm's interval)."""


class RoleService:
    """Runs while this manager leads."""

    def __init__(self, seat: str, log: Log, store: Store, reach: Reach, submit: Submit) -> None:
        self._seat, self._log, self._store, self._submit = seat, log, store, submit
        self._reach = reach
        self._seats = asyncio.Lock()
        """Held while a seat and the role that goes with it change together."""

    async def run(self) -> None:
        """Reconcile on every change of the world until cancelled."""
        while True:
            world = self._store.world
            settled = True
            for node in world.nodes:
                settled = await self._settle(node) and settled
            await self._free_seats()
            if settled:
                await self._moved(world)
            else:
                await asyncio.sleep(RETRY)

    async def _moved(self, since: Snapshot) -> None:
        """Wait until a node is another one than in that world: most changes are of tasks."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY):
                while self._store.world.nodes is since.nodes:
                    await self._store.changed(self._store.world.version, timeout=RETRY)

    async def join_raft(self, peer: Peer, body: Body) -> Body:
        """`control.join_raft`: a manager asks for its seat. {node_id, seat, address, lineage} -> {}. The
        lineage is that of its log, None while that is empty."""
        seat, address = body.get("seat"), body.get("address")
        if (
            not isinstance(seat, str)
            or not isinstance(address, str)
            or not address
            or node_of(seat) != peer.node_id
            or seat_number(seat) < 0
        ):
            raise RefusedError("InvalidArgument", "a seat needs the node's own seat id and an address")
        if body.get("lineage", 0) not in (None, self._log.lineage):
            raise RefusedError(STRANGE_LOG, UNSEATED)
        try:
            self._manager(peer.node_id)
            self._older_seats(seat)
            if body.get("lineage", 0) is None and self._seated(seat):  # a disk that was put back
                data = {"seat": seat_number(seat)}
                raise RefusedError(SEAT_SPENT, f"manager {peer.node_id} has lost the log of its seat", data)
            if not self._seated(seat, address):
                await self._reach.see(seat, address)
            async with self._seats:  # or a demotion that just looked would leave it a seat
                self._manager(peer.node_id)
                for old in self._older_seats(seat):  # it gave that one up, and asks with another
                    await self._log.remove_member(old)
                await self._log.add_member(Member(seat, address, voter=False))
            if not self._seated(seat, address):
                await self._log.add_member(Member(seat, address))  # may take long; a demotion ends it
            async with self._seats:
                node = self._manager(peer.node_id)
                if not self._seated(seat, address):
                    raise RefusedError("Unavailable", f"manager {peer.node_id} was demoted meanwhile")
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=address))
        except SeatSpentError as spent:
            raise RefusedError(SEAT_SPENT, str(spent)) from None
        except LogError as error:
            raise RefusedError(
                "Unavailable", f"manager {peer.node_id} could not be added at {address}: {error}"
            ) from None
        return {}

    def _older_seats(self, seat: str) -> list[str]:
        """Seats that this manager had before. Raises RefusedError where it has had another one since."""
        others = [one.id for one in self._seats_of(node_of(seat)) if one.id != seat]
        newest = max(map(seat_number, others), default=0)
        if newest > seat_number(seat):
            data = {"seat": newest}
            raise RefusedError(SEAT_SPENT, f"manager {node_of(seat)} has had another seat since", data)
        return others

    def _manager(self, node_id: str) -> Node:
        node = self._store.world.nodes.get(node_id)
        if node is None or {node.role, effective_role(node)} != {Role.MANAGER}:
            raise RefusedError("PermissionDenied", "only a manager may take a seat")
        return node

    def _seated(self, seat: str, address: str = "") -> bool:
        """Whether it has its vote, at that address if one is named."""
        return any(one.voter and one.id == seat and address in ("", one.address)
                   for one in self._log.status().members)  # fmt: skip

    def _seats_of(self, node_id: str) -> list[Member]:
        return [one for one in self._log.status().members if node_of(one.id) == node_id]

    async def _settle(self, node: Node) -> bool:
        """Bring one node's role where it should be; False when that has to be tried again."""
        wanted = effective_role(node)
        try:
            if wanted is Role.MANAGER and node.role is Role.WORKER:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER))
            elif wanted is Role.WORKER and node.role is Role.MANAGER:
                await self._demote(node)
            elif node.role is Role.MANAGER:
                await self._record_seat(node)
        except (LogError, Refusal) as error:
            logger.warning("role of node %s could not be changed yet: %s", node.id, error)
            return False
        return True

    async def _record_seat(self, node: Node) -> None:
        """A seat that was taken, or moved, just before the leader was lost is recorded now."""
        for member in self._seats_of(node.id):
            if member.voter and member.address != node.manager_address:
                await self._submit(SetRole(node=node.id, role=Role.MANAGER, manager_address=member.address))

    async def _demote(self, node: Node) -> None:
        async with self._seats:
            now = self._store.world.nodes.get(node.id)
            if now is None or effective_role(now) is not Role.WORKER:
                return  # it was taken back while others' seats were changed
            for member in self._seats_of(node.id):
                if member.id == self._seat:
                    await self._log.transfer()  # the next leader demotes this node
                    return
                await self._log.remove_member(member.id)
            await self._submit(SetRole(node=node.id, role=Role.WORKER))

    async def _free_seats(self) -> None:
        """Members of the log that are no managers give up their seats: nodes that were removed, or demoted
        before their seat was taken."""
        for seat in [one.id for one in self._log.status().members if self._is_idle(one.id)]:
            try:
                async with self._seats:
                    if self._is_idle(seat):
                        await self._log.remove_member(seat)
            except LogError as error:
                logger.warning("seat of %s, which is no manager, is still taken: %s", seat, error)

    def _is_idle(self, seat: str) -> bool:
        """Whether that seat is of no manager."""
        world = self._store.world
        node = world.nodes.get(node_of(seat))
        return seat != self._seat and world.cluster is not None and (node is None or node.role is Role.WORKER)
