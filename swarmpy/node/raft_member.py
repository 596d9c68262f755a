"""A manager's seat in the log, as its node sees it: taking it, keeping it, giving it up.

What belongs here: what the node remembers of the seat, whose word makes it forget the log. What does not:
taking part (manager/), the leader's side (manager/membership/roles), how seats are called (model/ids).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.manager.membership.reachability import UNREACHABLE
from swarmpy.manager.membership.roles import EPOCH_MISMATCH, MEMBER_REMOVED, NOT_RAFT_MEMBER
from swarmpy.model import messages as m
from swarmpy.model.ids import raft_member_id
from swarmpy.node.record import RAFT_DIRS, UNKNOWN_ROLE_VERSION, RecordStore
from swarmpy.ports import Body, RaftError, RaftRole, RaftStatus, RemoteError, ReplicatedLog, TransportError

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 1.0
"""Seconds between attempts to take the seat."""
CHECK_INTERVAL = 5.0
"""Seconds between looks whether it is kept still."""
MAX_ROLE_VERSIONS = 100
"""So many of the last roles are remembered."""


class LocalRaftMember:
    """See the file's charter. `address()` is how others dial this manager; `ask(body)` asks the leader for
    the seat (`control.join_raft`)."""

    def __init__(
        self,
        records: RecordStore,
        address: Callable[[], str],
        request_join: Callable[[Body], Awaitable[Body]],
    ) -> None:
        self._records, self._address, self._request_join = records, address, request_join
        self.joined = asyncio.Event()
        """Set once the seat is taken, and where none is needed."""
        self.must_rejoin = False
        """Whether this node needs another seat: its log is to be given up."""
        self._epoch_mismatch = self._stale_role = False
        self._unreachable_error = ""
        self._latest_generation = 0

    @property
    def problem(self) -> str:
        """Why the node has no seat, or not at its address, where that needs an operator; "" otherwise."""
        return NOT_RAFT_MEMBER if self._epoch_mismatch or self._stale_role else self._unreachable_error

    @property
    def id(self) -> str:
        """The id of the seat in the log."""
        return raft_member_id(self._records.current.node_id, self._records.current.generation)

    async def maintain(self, log: ReplicatedLog, is_current: Callable[[], bool]) -> None:
        """Ask the leader for the seat until it is taken, and whenever it may be lost, while it is `held`:
        who was demoted and promoted again while it was away needs another one, and is told so (`lost`)."""
        while is_current() and not self.must_rejoin:
            status = log.status()
            role = status.role
            if role in (RaftRole.LEADER, RaftRole.FOLLOWER):
                self.joined.set()
                if status.leader:
                    self._epoch_mismatch = False
                    await self._sync_address(log, status)
            elif role is not RaftRole.STOPPED:
                await self._join(log)
            retry_soon = role in (RaftRole.LEARNER, RaftRole.STOPPED) or (
                role is RaftRole.FOLLOWER and not status.leader
            )
            await asyncio.sleep(RETRY_INTERVAL if retry_soon else CHECK_INTERVAL)
        self.joined.set()

    async def _join(self, log: ReplicatedLog) -> None:
        epoch, member_id = log.epoch, self.id
        try:
            await self.record_log_exists(log)
            record = self._records.current
            await self._request_join(
                {"node_id": record.node_id, "seat": member_id, "address": self._address(), "lineage": epoch}
            )
        except RemoteError as rejection:
            logger.info("no seat among the managers yet: %s", rejection.message)
            unchanged = (member_id, epoch) == (
                self.id,
                log.epoch,
            )  # not one given up, or a log begun, meanwhile
            if (
                unchanged and log.status().role is not RaftRole.STOPPED
            ):  # a stopped one does not say whose it is
                self._handle_rejection(rejection)
        except (OSError, TransportError, RaftError) as error:
            logger.info("no seat among the managers yet: %s", error)
        else:
            self._epoch_mismatch, self._unreachable_error = False, ""
            self.joined.set()

    def _handle_rejection(self, rejection: RemoteError) -> None:
        """The log is given up where its seat was, or where it is of another history and somebody made this
        node a manager anew since it took that seat. What the leader only remembers is no reason."""
        record = self._records.current
        self._epoch_mismatch = rejection.code == EPOCH_MISMATCH
        self._unreachable_error = rejection.message if rejection.code == UNREACHABLE else ""
        self._latest_generation = int(rejection.data.get("seat") or 0)
        promoted_again = record.joined_role_version not in (
            UNKNOWN_ROLE_VERSION,
            record.role_versions[-1] if record.role_versions else UNKNOWN_ROLE_VERSION,
        )
        if rejection.code == MEMBER_REMOVED or (self._epoch_mismatch and promoted_again):
            self.must_rejoin = True

    async def _sync_address(self, log: ReplicatedLog, status: RaftStatus) -> None:
        """See that the others know this manager where it is, and say so after a restart."""
        address = self._address()
        if any(member.id == self.id and member.address != address for member in status.members):
            await self._join(log)
            return
        self._unreachable_error = ""
        with suppress(OSError):  # it is tried again
            await self.record_log_exists(log)

    async def record_log_exists(self, log: ReplicatedLog) -> None:
        """This seat has a log now, and is never taken up without it. Raises OSError."""
        record = self._records.current
        if log.failure is None and not (
            record.has_log
            and (record.joined_role_version != UNKNOWN_ROLE_VERSION or not record.role_versions)
        ):
            await self._records.update(
                has_log=True,
                joined_role_version=record.role_versions[-1]
                if record.role_versions
                else UNKNOWN_ROLE_VERSION,
            )

    def accept_role(self, message: m.Welcome | m.ClusterUpdate, role: str) -> bool:
        """Whether the role that a leader tells a node in this `role` counts. A word is obeyed once: one that
        was followed by others is what another history of the cluster remembers."""
        versions = self._records.current.role_versions
        if message.role_version not in versions:
            versions = (*versions, message.role_version)[-MAX_ROLE_VERSIONS:]
            self._records.update_in_memory(role_versions=versions)
        self._stale_role = message.role_version != versions[-1] and message.node_role != role
        return not self._stale_role

    async def discard(self) -> None:
        """Forget the log, then remember that the next seat is another one: who is stopped between them does
        both again. In the other order, files might stay that the next seat cannot read. Raises OSError."""
        disk = self._records.disk
        generation = max(
            self._records.current.generation, self._latest_generation
        )  # a disk that was put back knows of an older one
        with suppress(OSError):  # on a full disk there may be room once the log is gone
            await self._records.update(leaving_raft=True, generation=generation)

        def delete_log() -> None:
            for directory in RAFT_DIRS:
                disk.mkdir(directory)  # where it was lost, too
                for name in disk.list(directory):
                    disk.unlink(f"{directory}/{name}")
                disk.sync_dir(directory)

        await disk.run_blocking(delete_log)
        await self._records.update(
            generation=generation + 1,
            has_log=False,
            joined_role_version=UNKNOWN_ROLE_VERSION,
            leaving_raft=False,
        )
        self.must_rejoin = self._epoch_mismatch = False
        self._unreachable_error = ""
