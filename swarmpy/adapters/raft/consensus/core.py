"""The Raft core: SyncObj with the defects that tests/adapters/raft/stock shows overridden, driven one turn at a time.

What belongs here: the dispatch of messages, the tick, proposals, applying, transfer. What does not:
any I/O, any waiting: results go to the outbox, and adapters/raft/driver.py makes them wait for the disk.

SyncObj keeps: terms and votes, the campaign, the commit rule, check-quorum, the apply loop. All calls
happen inside `with core.surroundings:`.
"""

from __future__ import annotations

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
    """The result of an entry on which the machine raised: it is applied, with no effect we know of."""

    reason: str


@dataclass(slots=True)
class Proposal:
    """An entry that wants to be appended. `done(index, result, reason)` is called behind the barrier;
    `reason` is a FAIL_REASON."""

    entry: bytes
    done: Callable[[int, Any, int], None]


class Core(ReadIndexing):
    """One member's Raft core.

    `on_unreadable` is called with the reason, after the turn's disk write, when the member stops applying
    entries because it cannot decode one.
    """

    def __init__(self, *args: Any, on_unreadable: Callable[[str], None]) -> None:
        self.proposals: deque[Proposal] = deque()
        self.transfer_to: str | None = None
        self.timeout_now_sent_at = DISTANT_PAST
        self.removed = False
        self.notified_removed: set[str] = set()
        self.transfer_failed_at: dict[str, float] = {}
        """When members last did not take over the leadership that they were offered."""
        self.last_contact: dict[str, float] = {}
        self._on_unreadable = on_unreadable
        super().__init__(*args)

    # -------------------------------------------------- messages

    def receive(self, sender: str, message: dict[str, Any]) -> None:
        """A checked message from an authenticated member, or from one that we do not know yet.

        Unknown senders are heard: after a long absence our membership may be older than the leader. Those
        that a committed membership removed are only told so.
        """
        node = raft_node(sender)
        if sender in self.committed_membership.removed:
            self.send(node, "removed", term=self.term)
            return
        self.last_contact[sender] = self.now
        kind = message["type"]
        if kind == "removed":
            # Ids are never used again, so this stays true whatever the terms are.
            self.removed = True
        elif not self.removed:  # a voice that does not count any more keeps nobody in office
            handlers[kind](self, node, message)

    def _SyncObj__onMessageReceived(self, node: Any, message: Any) -> None:  # noqa: N802  the overridden name is pysyncobj's
        """SyncObj's own handler is never used: see `receive`."""
        raise AssertionError("messages go through Core.receive")

    def record_contact(self, peer: str) -> None:
        """Its machine answers, though its log does not run: a full disk must not make it look dead."""
        self.last_contact[peer] = self.now

    def connection_up(self, peer: str) -> None:
        """A connection to this peer works: what was on its way before is lost."""
        node = raft_node(peer)
        self._SyncObj__onNodeConnected(node)
        if self.raft_state == LEADER and peer in self.progress:
            self.rewind(node, self.match_index[node] + 1)
            self.send_heartbeat(node)

    def connection_down(self, peer: str) -> None:
        """The last connection to this peer broke. A snapshot that was on its way begins anew with the
        next one, and takes no memory until then."""
        node = raft_node(peer)
        if peer in self.progress:
            self.progress[peer].snapshot = None
        self._SyncObj__onNodeDisconnected(node)
        if self.leader == node:
            self.leader_connection_lost()

    # -------------------------------------------------- the tick

    def tick(self) -> None:
        """One turn of SyncObj: campaign, commit, check the quorum, apply, append; then reads."""
        if self.removed:
            self._reject_proposals()  # who waits here would wait for ever, and the loop would turn for them
            return
        old_commit = self.commit_index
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
        """Heartbeats that need not wait for the disk: they promise nothing that is not durable. They keep
        a leader in office whose disk is slow, or whose followers' disks are; the node sends them while a
        write takes long."""
        if self.raft_state != LEADER:
            if self.leader is None or self.removed:
                return []
            return [Send(str(self.leader.id), keepalive_message(self.term))]
        queued, self.outbox = self.outbox, []
        for node in self.peers():
            if node in self.connected:
                self._send_append(node, max(self.match_index[node], self.base_index), [])
        heartbeats = [item for item in self.outbox if isinstance(item, Send)]
        self.outbox = queued
        return heartbeats

    def next_deadline(self) -> float:
        """When the next tick has something to do by itself, on the injected clock."""
        if self.removed:
            return DISTANT_FUTURE
        if self.raft_state == LEADER:
            deadline: float = min(self._SyncObj__newAppendEntriesTime, self.announce_at)
            if self.reads_await_broadcast():
                return min(deadline, self.read_sent_at + self.settings.read_hedge_delay)
            return deadline
        return self.election_deadline

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802  the overridden name is pysyncobj's
        """Snapshots are the node's business: it has the disk."""

    # -------------------------------------------------- proposals

    def _checkCommandsToApply(self) -> None:  # noqa: N802 - pysyncobj's name
        """Append what was proposed: at most one disk write's worth a turn, and replicate it at once.

        Defects fixed: SyncObj forwards to a leader that may never answer; here the proposer is told who
        leads. During a transfer nothing is appended: it waits, or learns that we do not lead any more.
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
        """Tell all proposers that this member does not lead."""
        while self.proposals:
            proposal = self.proposals.popleft()
            self.defer(partial(proposal.done, 0, None, FAIL_REASON.NOT_LEADER))

    def _on_proposal_done(self, proposal: Proposal, index: int, result: Any, reason: int) -> None:
        self.defer(partial(proposal.done, index, result, reason))

    def change_membership(self, membership: Membership, done: Callable[[int, Any, int], None]) -> bool:
        """Append a membership; False while another change, or the no-op of our term, is not committed.

        Defect fixed: SyncObj's guard of one change at a time was never set.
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
        """Whether the last change and our no-op are committed."""
        return self.commit_index >= max(self.membership_index, self.noop_index or 0)

    # -------------------------------------------------- applying

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802  the overridden name is pysyncobj's
        """Apply committed entries, as many as fit a turn; the rest follows in the next ones.

        Defect fixed: SyncObj applies all of them at once. After a restart these may be thousands, and
        meanwhile nothing else runs and no heart beats.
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
        """Apply nothing more, and let another one lead."""
        self.apply_halted = True
        if self.raft_state == LEADER:
            self._SyncObj__setState(FOLLOWER)
            self.leader = None
        self.defer(partial(self._on_unreadable, f"the log stopped: {reason}"))

    def _SyncObj__doApplyCommand(self, command: bytes) -> Any:  # noqa: N802  the overridden name is pysyncobj's
        """Apply one committed entry. Defects fixed: no pickle; an exception is a result, so no entry is
        poison, applied twice or stuck; there are no version entries."""
        index = self.applied_index + 1
        kind = command[:1]
        if kind == REGULAR:
            try:
                return self.state_machine.apply(index, command[1:])
            except (MemoryError, UnreadableEntryError):  # only here: the others have applied the entry
                raise
            except Exception as error:
                logger.exception("the machine raised on entry %d", index)
                return ApplyFailed(f"{type(error).__name__}: {error}")
        if kind != NO_OP:
            membership = Membership.from_entry(command)
            if membership is not None and self.me.id in membership.removed:
                self.removed = True
        return None

    def has_unapplied(self) -> bool:
        """Whether the next turn goes on applying what this one did not come to."""
        return not self.removed and not self.apply_halted and self.applied_index < self.commit_index

    def _notify_removed(self) -> None:
        """Tell those that a committed entry removed; they may still be connected."""
        for peer in sorted(self.committed_membership.removed - self.notified_removed):
            self.notified_removed.add(peer)
            if raft_node(peer) in self.connected:
                self.outbox.append(Send(peer, {"type": "removed", "term": self.term}))

    # -------------------------------------------------- what this member is, and knows of the others

    def role(self) -> RaftRole:
        """What this member is at the moment."""
        if self.removed:
            return RaftRole.REMOVED
        if self.raft_state == LEADER:
            return RaftRole.LEADER
        if not self.is_voter():
            return RaftRole.LEARNER
        return RaftRole.CANDIDATE if self.raft_state == CANDIDATE or self.prevotes else RaftRole.FOLLOWER

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802  the overridden name is pysyncobj's
        """Followers hear nobody but the leader, so the silence of all others begins now. That of the leader
        before goes on, but counts for no more than an election takes: after a pause of all machines it would
        be lost for being the last to go on."""
        earliest = self.now - 2 * self.settings.election_max
        for one, at in self.last_contact.items():
            self.last_contact[one] = max(at, earliest) if one == self.last_leader else self.now
        self.last_leader = None
        super()._SyncObj__onBecomeLeader()

    def seconds_since_contact(self) -> dict[str, float]:
        """For how many seconds nothing came from the machine of each other member that was ever heard. For
        the leader before this one it does not begin anew with the term, as SyncObj's time of the last answer
        does."""
        others = (member.id for member in self.membership.members if member.id in self.last_contact)
        return {member_id: self.now - self.last_contact[member_id] for member_id in others}

    def is_caught_up(self, member_id: str) -> bool:
        """Whether this member is reachable and its log is nearly as long as ours. The entry that names it has
        to be there: a voter that dies without it would not know whom it votes with when it is back."""
        match = self.match_index.get(raft_node(member_id), 0)
        within_lag = match >= max(self.membership_index, self.last_index - self.settings.promote_lag)
        return match > 0 and within_lag and member_id in self.reachable()

    def best_transfer_target(self) -> str | None:
        """The reachable voter with the longest log, of those that never declined, or did so longest ago: one
        that cannot read the log stores it as well as any, and never takes over."""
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

    # -------------------------------------------------- handing over

    def _advance_transfer(self) -> None:
        """Ask the chosen member to campaign, as soon as it has everything."""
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
