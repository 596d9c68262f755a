"""The node's side of Raft membership: joining, keeping the address current, and discarding the log.

The leader's side is in manager/membership/roles.
"""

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
"""Seconds between attempts to join the Raft group."""
CHECK_INTERVAL = 5.0
"""Seconds between checks that this node is still a member."""
MAX_ROLE_VERSIONS = 100
"""Number of recent role versions to retain."""


class LocalRaftMember:
    """This node's Raft membership.

    `address` returns the manager's advertise address. `request_join` calls `control.join_raft` on the leader.
    """

    def __init__(
        self,
        records: RecordStore,
        address: Callable[[], str],
        request_join: Callable[[Body], Awaitable[Body]],
    ) -> None:
        self._records = records
        self._address = address
        self._request_join = request_join
        self.joined = asyncio.Event()
        """Set once this node is a Raft member, or no longer needs to be one."""
        self.must_rejoin = False
        """Whether this node must discard its log and rejoin under a new member ID."""
        self._epoch_mismatch = self._stale_role = False
        self._unreachable_error = ""
        self._latest_generation = 0

    @property
    def problem(self) -> str:
        """A membership or address error that needs operator action, or ""."""
        return NOT_RAFT_MEMBER if self._epoch_mismatch or self._stale_role else self._unreachable_error

    @property
    def id(self) -> str:
        """The Raft member ID."""
        return raft_member_id(self._records.current.node_id, self._records.current.generation)

    async def maintain(self, log: ReplicatedLog, is_current: Callable[[], bool]) -> None:
        """Request membership until it is granted, and again whenever it may be lost, while `is_current()`.

        A node that was demoted and promoted while offline needs a new member ID; this sets `must_rejoin`.
        """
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
        epoch = log.epoch
        member_id = self.id
        try:
            await self.record_log_exists(log)
            record = self._records.current
            await self._request_join(
                {"node_id": record.node_id, "seat": member_id, "address": self._address(), "lineage": epoch}
            )
        except RemoteError as rejection:
            logger.info("raft join rejected, retrying: reason=%s", rejection.message)
            unchanged = (member_id, epoch) == (
                self.id,
                log.epoch,
            )  # the member ID or epoch may have changed during the call
            if unchanged and log.status().role is not RaftRole.STOPPED:  # a stopped log has no known epoch
                self._handle_rejection(rejection)
        except (OSError, TransportError, RaftError) as error:
            logger.info("raft join failed, retrying: error=%s", error)
        else:
            self._epoch_mismatch = False
            self._unreachable_error = ""
            self.joined.set()

    def _handle_rejection(self, rejection: RemoteError) -> None:
        """Set `must_rejoin` if this member was removed, or if the log epochs differ and the node was promoted
        again since it joined. A role that the leader merely inherited is no reason to discard the log.
        """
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
        """Announce this manager's address if the Raft configuration has another one, as after a restart."""
        address = self._address()
        if any(member.id == self.id and member.address != address for member in status.members):
            await self._join(log)
            return
        self._unreachable_error = ""
        with suppress(OSError):  # retried on the next check
            await self.record_log_exists(log)

    async def record_log_exists(self, log: ReplicatedLog) -> None:
        """Persist that this member has a log, so that it never starts without one. Raises OSError."""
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
        """Return whether to accept the role in `message`, given the current `role`.

        Each role version is applied once. A superseded version comes from another log epoch and is ignored.
        """
        versions = self._records.current.role_versions
        if message.role_version not in versions:
            versions = (*versions, message.role_version)[-MAX_ROLE_VERSIONS:]
            self._records.update_in_memory(role_versions=versions)
        self._stale_role = message.role_version != versions[-1] and message.node_role != role
        return not self._stale_role

    async def discard(self) -> None:
        """Delete the Raft log, then advance the member generation. Raises OSError.

        After a crash in between, both steps are repeated. The reverse order could leave files that the next
        member cannot read.
        """
        disk = self._records.disk
        generation = max(
            self._records.current.generation, self._latest_generation
        )  # a restored backup may have an older generation
        with suppress(OSError):  # on a full disk, deleting the log may free space
            await self._records.update(leaving_raft=True, generation=generation)

        def delete_log() -> None:
            for directory in RAFT_DIRS:
                disk.mkdir(directory)  # it may be missing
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
