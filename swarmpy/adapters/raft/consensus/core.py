"""The Raft core: message dispatch, the tick, proposals, the apply step and leadership transfer.

`SyncObj` provides terms and roles, the start of a campaign, the commit rule, check-quorum and the order of
the steps in a tick. The apply step is overridden here; tests/adapters/raft/stock shows the defects that the
overrides fix.

The core does no I/O and never waits. Its results go to the outbox, which the driver releases after the
iteration's disk write. All calls must be made inside `with core.env:`.
"""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON, raft_node
from swarmpy.adapters.raft.consensus.read_index import ReadIndexing
from swarmpy.adapters.raft.consensus.replication import keepalive_message
from swarmpy.adapters.raft.consensus.state import (
    CANDIDATE,
    DISTANT_FUTURE,
    DISTANT_PAST,
    FOLLOWER,
    LEADER,
    Send,
)
from swarmpy.adapters.raft.entries import NO_OP, REGULAR, Membership
from swarmpy.ports import RaftRole, UnreadableEntryError

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ApplyFailed:
    """The result of an entry on which the state machine raised. The entry still counts as applied."""

    reason: str


@dataclass(slots=True)
class Proposal:
    """An entry waiting to be appended.

    `done(index, result, reason)` is called after the iteration's disk write; `reason` is a `FAIL_REASON`.
    """

    entry: bytes
    done: Callable[[int, Any, int], None]


class Core(ReadIndexing):
    """One member's Raft core.

    `on_unreadable` is called with the reason, after the iteration's disk write, when the member stops
    applying entries because it cannot decode one.
    """

    def __init__(self, *args: Any, on_unreadable: Callable[[str], None]) -> None:
        self.proposals: deque[Proposal] = deque()
        self.transfer_to: str | None = None
        self.timeout_now_sent_at = DISTANT_PAST
        self.removed = False
        self.notified_removed: set[str] = set()
        self.transfer_failed_at: dict[str, float] = {}
        """When a leadership transfer to each member last failed."""
        self.last_contact: dict[str, float] = {}
        self._on_unreadable = on_unreadable
        super().__init__(*args)

    # -------------------------------------------------- messages

    def receive(self, sender: str, message: dict[str, Any]) -> None:
        """Handle a validated message from an authenticated peer.

        Unknown senders are accepted, because after a long absence the local membership may not include the
        leader. A sender that a committed membership removed only gets a `removed` reply.
        """
        node = raft_node(sender)
        if sender in self.committed_membership.removed:
            self.send(node, "removed", term=self.term)
            return
        self.last_contact[sender] = self.now
        kind = message["type"]
        if kind == "removed":
            # Member IDs are never reused, so this holds regardless of the term.
            self.removed = True
        elif not self.removed:  # a removed member must not count toward a leader's quorum
            handlers[kind](self, node, message)

    def _SyncObj__onMessageReceived(self, node: Any, message: Any) -> None:  # noqa: N802  pysyncobj's name
        """Disable `SyncObj`'s own message handler; `receive` replaces it."""
        raise AssertionError("messages must go through Core.receive")

    def record_contact(self, peer: str) -> None:
        """Record that the peer's host is up although its log is stopped, so that a full disk does not look
        like a dead node.
        """
        self.last_contact[peer] = self.now

    def connection_up(self, peer: str) -> None:
        """Handle a new connection to `peer`. Messages that were in flight before it count as lost."""
        node = raft_node(peer)
        self._SyncObj__onNodeConnected(node)
        if self.raft_state == LEADER and peer in self.progress:
            self.rewind(node, self.match_index[node] + 1)
            self.send_heartbeat(node)

    def connection_down(self, peer: str) -> None:
        """Handle the loss of the last connection to `peer`.

        A snapshot in flight is dropped to free its memory; the transfer restarts on the next connection.
        """
        node = raft_node(peer)
        if peer in self.progress:
            self.progress[peer].snapshot = None
        self._SyncObj__onNodeDisconnected(node)
        if self.leader == node:
            self.leader_connection_lost()

    # -------------------------------------------------- the tick

    def tick(self) -> None:
        """Run one `SyncObj` tick (campaign, commit, check-quorum, apply, append), then resolve reads."""
        if self.removed:
            self._reject_proposals()  # otherwise they would hang and keep the driver spinning
            return
        old_commit = self.commit_index
        self.conf.leaderFallbackTimeout = self.settings.election_max * self.slowdown
        self.doTick(0.0)
        if self.raft_state == LEADER:
            if self.commit_index > max(old_commit, self.announced_commit):
                self.announce_at = min(self.announce_at, self.now + self.settings.commit_announce_delay)
            if self.now >= self.announce_at:
                self.announce_commit()
            self._advance_transfer()
            self._notify_removed()
        else:
            self.transfer_to = None
        self.release_snapshots()
        self.resolve_reads()

    def stall_heartbeats(self) -> list[Send]:
        """Return keepalives that may be sent while a disk write is in progress.

        They promise nothing that is not durable. They preserve the leadership when the leader's disk or its
        followers' disks are slow.
        """
        if self.raft_state != LEADER:
            if self.leader is None or self.removed:
                return []
            return [Send(str(self.leader.id), keepalive_message(self.term))]
        queued = self.outbox
        self.outbox = []
        for node in self.peers():
            if node in self.connected:
                self._send_append(node, max(self.match_index[node], self.base_index), [])
        heartbeats = [item for item in self.outbox if isinstance(item, Send)]
        self.outbox = queued
        return heartbeats

    def next_deadline(self) -> float:
        """Return when the next timer is due, on the injected clock."""
        if self.removed:
            return DISTANT_FUTURE
        if self.raft_state == LEADER:
            deadline: float = min(self._SyncObj__newAppendEntriesTime, self.announce_at)
            if self.reads_await_broadcast():
                return min(deadline, self.read_sent_at + self.settings.read_hedge_delay)
            return deadline
        return self.election_deadline

    def is_idle(self) -> bool:
        """Return whether nothing can become due before the next heartbeat or the election timeout."""
        if self.leader is None or self.reads or self.forwarded_reads or self.applied_index < self.last_index:
            return False
        if self.raft_state != LEADER:
            return True
        if self.transfer_to is not None or self.announce_at < DISTANT_FUTURE:
            return False
        since = self.now - self.settings.election_min  # long before check-quorum can fail
        return all(self.last_response_at[node] > since for node in self.voters)

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802  pysyncobj's name
        """Do nothing: the driver takes snapshots."""

    # -------------------------------------------------- proposals

    def _checkCommandsToApply(self) -> None:  # noqa: N802 - pysyncobj's name
        """Append proposals, up to `step_bytes` per iteration, and replicate them immediately.

        Proposals are held during a leadership transfer, and rejected if it succeeds.

        Defect fixed: `SyncObj` forwards proposals to a leader that may never reply. Here a follower rejects
        them and the proposer gets the leader's ID.
        """
        if self.raft_state != LEADER:
            self._reject_proposals()
            return
        size = 0
        while self.proposals and self.transfer_to is None and size < self.settings.step_bytes:
            proposal = self.proposals.popleft()
            index = self.last_index + 1
            self.log.add(proposal.entry, index, self.term)
            self.commit_waiters[index].append((self.term, partial(self._on_proposal_done, proposal, index)))
            size += len(proposal.entry)
        if size:
            self._SyncObj__sendAppendEntries()

    def _reject_proposals(self) -> None:
        """Fail all queued proposals with `NOT_LEADER`."""
        while self.proposals:
            proposal = self.proposals.popleft()
            self.defer(partial(proposal.done, 0, None, FAIL_REASON.NOT_LEADER))

    def _on_proposal_done(self, proposal: Proposal, index: int, result: Any, reason: int) -> None:
        self.defer(partial(proposal.done, index, result, reason))

    def change_membership(self, membership: Membership, done: Callable[[int, Any, int], None]) -> bool:
        """Append a membership entry.

        Return False on a non-leader, during a leadership transfer, or while the previous change or this
        term's no-op is uncommitted.

        Defect fixed: `SyncObj` never set the flag that limits it to one change at a time.
        """
        if self.raft_state != LEADER or self.transfer_to is not None or not self.can_change_membership():
            return False
        index = self.last_index + 1
        self.log.add(membership.to_entry(), index, self.term)
        self.memberships.append((index, membership))
        self.apply_membership()
        proposal = Proposal(b"", done)
        self.commit_waiters[index].append((self.term, partial(self._on_proposal_done, proposal, index)))
        self._SyncObj__sendAppendEntries()
        return True

    def can_change_membership(self) -> bool:
        """Return whether the last membership change and this term's no-op are committed."""
        return self.commit_index >= max(self.membership_index, self.noop_index or 0)

    # -------------------------------------------------- applying

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802  pysyncobj's name
        """Apply committed entries, up to `apply_entries` and `apply_seconds` per iteration.

        Defect fixed: `SyncObj` applies all of them at once. After a restart there may be thousands, which
        would block heartbeats and the event loop.
        """
        deadline = self.now + self.settings.apply_seconds
        last = min(self.commit_index, self.applied_index + self.settings.apply_entries)
        while self.applied_index < last and self.now <= deadline and not self.apply_halted:
            command, index, term = self.log[self.applied_index + 1 - self.base_index]
            waiting = self.commit_waiters.pop(index, ())
            try:
                result = self._SyncObj__doApplyCommand(command)
            except UnreadableEntryError as error:
                self._halt_on_unreadable(str(error))
                break
            for proposal_term, callback in waiting:
                same_term = proposal_term == term
                callback(
                    result if same_term else None, FAIL_REASON.SUCCESS if same_term else FAIL_REASON.DISCARDED
                )
            self.applied_index = index
        return False

    def _halt_on_unreadable(self, reason: str) -> None:
        """Stop applying entries, and step down if this member is the leader."""
        self.apply_halted = True
        if self.raft_state == LEADER:
            self._SyncObj__setState(FOLLOWER)
            self.leader = None
        self.defer(partial(self._on_unreadable, f"the Raft log stopped: {reason}"))

    def _SyncObj__doApplyCommand(self, command: bytes) -> Any:  # noqa: N802  pysyncobj's name
        """Apply one committed entry.

        Defects fixed: no pickle and no version entries. An exception becomes the entry's result, so no entry
        blocks the log or is applied twice.
        """
        index = self.applied_index + 1
        kind = command[:1]
        if kind == REGULAR:
            try:
                return self.state_machine.apply(index, command[1:])
            except MemoryError, UnreadableEntryError:  # local failures: other members apply the entry
                raise
            except Exception as error:
                logger.exception("state machine failed to apply entry: index=%d", index)
                return ApplyFailed(f"{type(error).__name__}: {error}")
        if kind != NO_OP:
            membership = Membership.from_entry(command)
            if membership is not None and self.me.id in membership.removed:
                self.removed = True
        return None

    def has_unapplied(self) -> bool:
        """Return whether committed entries remain for the next iteration to apply."""
        return not self.removed and not self.apply_halted and self.applied_index < self.commit_index

    def _notify_removed(self) -> None:
        """Notify connected peers that a committed entry removed them."""
        for peer in sorted(self.committed_membership.removed - self.notified_removed):
            self.notified_removed.add(peer)
            if raft_node(peer) in self.connected:
                self.outbox.append(Send(peer, {"type": "removed", "term": self.term}))

    # -------------------------------------------------- role and peer status

    def role(self) -> RaftRole:
        """Return this member's current role."""
        if self.removed:
            return RaftRole.REMOVED
        if self.raft_state == LEADER:
            return RaftRole.LEADER
        if not self.is_voter():
            return RaftRole.LEARNER
        return RaftRole.CANDIDATE if self.raft_state == CANDIDATE or self.prevotes else RaftRole.FOLLOWER

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802  pysyncobj's name
        """Reset the last-contact times, because a follower receives messages only from the leader.

        The previous leader keeps its time, but at most two election timeouts back. Otherwise it would be
        declared down just for resuming last after a pause of all hosts.
        """
        earliest = self.now - 2 * self.settings.election_max
        for one, at in self.last_contact.items():
            self.last_contact[one] = max(at, earliest) if one == self.last_leader else self.now
        self.last_leader = None
        super()._SyncObj__onBecomeLeader()

    def seconds_since_contact(self) -> dict[str, float]:
        """Return the seconds since the last contact with each other member that has made contact.

        Unlike `SyncObj`'s last response time, the previous leader's value does not reset with a new term.
        """
        others = (member.id for member in self.membership.members if member.id in self.last_contact)
        return {member_id: self.now - self.last_contact[member_id] for member_id in others}

    def is_caught_up(self, member_id: str) -> bool:
        """Return whether the member is reachable and within `promote_lag` entries of the leader.

        It must also have the latest membership entry: a voter that crashes without it would not know its
        peers after a restart.
        """
        match = self.match_index.get(raft_node(member_id), 0)
        within_lag = match >= max(self.membership_index, self.last_index - self.settings.promote_lag)
        return match > 0 and within_lag and member_id in self.reachable()

    def best_transfer_target(self) -> str | None:
        """Return the reachable voter with the longest log, preferring those whose last failed transfer is
        oldest.

        A member that cannot decode the log stores it like any other, but never takes over.
        """
        candidates = self.reachable().intersection(str(node.id) for node in self.voters)
        return max(
            candidates,
            key=lambda item: (
                -self.transfer_failed_at.get(item, DISTANT_PAST),
                self.match_index[raft_node(item)],
                item,
            ),
            default=None,
        )

    # -------------------------------------------------- leadership transfer

    def _advance_transfer(self) -> None:
        """Send `timeout_now` to the transfer target once it has the whole log."""
        if self.transfer_to is None:
            return
        node = raft_node(self.transfer_to)
        if node not in self.voters:
            self.transfer_to = None
        elif (
            self.match_index[node] == self.last_index
            and self.now - self.timeout_now_sent_at > self.settings.election_min / 2
        ):
            self.timeout_now_sent_at = self.now
            self.send(node, "timeout_now", term=self.term)


handlers: dict[str, Callable[[Core, Any, dict[str, Any]], None]] = {
    "request_vote": Core.on_request_vote,
    "response_vote": Core.on_response_vote,
    "append_entries": Core.on_append_entries,
    "next_node_idx": Core.on_next_node_idx,
    "install": Core.on_install,
    "installed": Core.on_installed,
    "timeout_now": Core.on_timeout_now,
    "ask_index": Core.on_ask_index,
    "index": Core.on_index,
}
