"""Linearizable reads with ReadIndex, on the leader and on followers.

The read index covers every write that was acknowledged before the read arrived. `RaftLog` waits until it is
applied. See Ongaro, "Consensus: Bridging Theory and Practice" (2014), 6.4.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from pysyncobj.node import Node

from swarmpy.adapters.raft.consensus.snapshot_transfer import SnapshotTransfer
from swarmpy.adapters.raft.consensus.state import DISTANT_FUTURE, DISTANT_PAST, LEADER
from swarmpy.ports import ReadIndex


@dataclass(slots=True)
class PendingRead:
    """A read that waits on the leader until a majority acknowledges message `seq` or a later one.

    `done(index)` may only queue work. It gets None if leadership was lost.
    """

    seq: int
    index: int
    done: Callable[[int | None], None]
    requester: Node | None = None
    """The follower that forwarded the read. Its request carried the current term, so it counts as an
    acknowledgement.
    """


@dataclass(slots=True)
class ForwardedRead:
    """A read that waits on a follower for the leader's reply to request `number` or a later one."""

    number: int
    done: Callable[[ReadIndex | None], None]


class ReadIndexing(SnapshotTransfer):
    """The ReadIndex protocol.

    Defect fixed: `SyncObj` serves reads without confirming its leadership.
    """

    def __init__(self, *args: Any) -> None:
        self.reads: list[PendingRead] = []
        self.confirm_seq = 0
        self.read_sent_at = DISTANT_PAST
        """The first sequence number of the latest confirmation round, and when a read was last sent."""
        self.forwarded_reads: list[ForwardedRead] = []
        super().__init__(*args)
        # Start at random, so that replies to an earlier process run match no current request.
        self.last_request = int(self.env.random() * 2**48)
        """The number of the last `ask_index` request."""

    def defer(self, callback: Callable[[], None]) -> None:
        """Queue `callback` to run after the iteration's disk write."""
        self.outbox.append(callback)

    # -------------------------------------------------- leader

    def read(self, done: Callable[[int | None], None]) -> None:
        """Request an index that covers every write acknowledged before this call.

        `done(index)` is called after the iteration's disk write, once the index is applied locally. It gets
        None if this member is not the leader.
        """
        self._queue_read(lambda index: self.defer(partial(done, index)))

    def _queue_read(self, done: Callable[[int | None], None], requester: Node | None = None) -> None:
        if self.raft_state == LEADER:
            self.reads.append(
                PendingRead(self.seq + 1, max(self.commit_index, self.noop_index or 0), done, requester)
            )
        else:
            done(None)

    def on_ask_index(self, node: Node, message: dict[str, Any]) -> None:
        """Handle a follower's ReadIndex request. One from another term is ignored; the follower retries."""
        if message["term"] == self.term:
            self._queue_read(partial(self._send_read_index, node, message["number"]), requester=node)

    def _send_read_index(self, node: Node, number: int, index: int | None) -> None:
        if index is not None:
            reachable = self.reachable() | {str(node.id)}  # its request shows it, even after late heartbeats
            self.send(node, "index", number=number, index=index, reachable=sorted(reachable))

    def confirm_reads(self) -> None:
        """Start a leadership confirmation round for new reads, or forward them to the leader.

        The round goes to the fastest quorum first, and to all members after `read_hedge_delay`.
        """
        if self.forwarded_reads:
            self._forward_reads()
        if self.raft_state != LEADER or not self.reads_await_broadcast():
            return
        if self.reads[-1].seq > self.confirm_seq:
            self.confirm_seq, self.read_sent_at = self.seq + 1, self.now
            for node in self._fastest_quorum():
                if not self.replicate_to(node):
                    self.send_heartbeat(node)
        elif self.now >= self.read_sent_at + self.settings.read_hedge_delay:
            self._SyncObj__sendAppendEntries()

    def reads_await_broadcast(self) -> bool:
        """Return whether any pending read arrived after the last broadcast."""
        return bool(self.reads) and self.reads[-1].seq > self.broadcast_seq + 1

    def _fastest_quorum(self) -> list[Node]:
        """Return the fastest voters that form a majority together with this member."""
        ready = sorted(
            self.connected & self.voters, key=lambda n: (self.progress[n.id].expected_rtt(self.now), n.id)
        )
        return ready[: len(self.membership.voters()) // 2]

    def resolve_reads(self) -> None:
        """Complete the reads that are confirmed and applied, or fail all reads if leadership was lost."""
        if not self.reads:
            return
        reads = self.reads
        self.reads = []
        is_leader = self.raft_state == LEADER
        acked = (
            {requester: self._quorum_acked_seq(requester) for requester in {read.requester for read in reads}}
            if is_leader
            else {}
        )
        for read in reads:
            if not is_leader:
                read.done(None)
            elif read.seq <= acked[read.requester] and read.index <= self.applied_index:
                read.done(read.index)
            else:
                self.reads.append(read)

    def _quorum_acked_seq(self, requester: Node | None) -> float:
        """Return the highest sequence number acknowledged by a majority, counting `requester` as
        acknowledged.
        """
        needed = len(self.membership.voters()) // 2
        if needed == 0:
            return DISTANT_FUTURE
        return sorted(
            [
                DISTANT_FUTURE if node == requester else self.progress[node.id].acked_seq
                for node in self.voters
            ]
        )[-needed]

    def reachable(self) -> frozenset[str]:
        """Return the IDs of connected members that responded within `election_min`; empty on a non-leader."""
        if self.raft_state != LEADER:
            return frozenset()
        since = self.now - self.settings.election_min
        recent = {str(node.id) for node, at in self.last_response_at.items() if at > since}
        return frozenset(recent & {str(n.id) for n in self.connected}) | {self.me.id}

    # -------------------------------------------------- follower

    def request_read_index(self, done: Callable[[ReadIndex | None], None]) -> None:
        """Request a read index from the leader, whichever member that is.

        The index may not be applied locally yet. `done` gets None if there is no leader or leadership was
        lost.
        """
        if self.raft_state == LEADER:
            self.read(lambda index: done(None if index is None else self._make_read_index(index)))
        else:
            self.forwarded_reads.append(ForwardedRead(self.last_request + 1, done))

    def _make_read_index(self, index: int) -> ReadIndex:
        return ReadIndex(index, self.me.id, self.reachable())

    def _forward_reads(self) -> None:
        """Send one request for all new reads, and resend it every heartbeat interval until a reply
        arrives.
        """
        if self.leader in (None, self.me) or self.removed:
            self._resolve_forwarded(DISTANT_FUTURE, None)
            return
        overdue = self.now >= self.read_sent_at + self.settings.heartbeat
        if self.forwarded_reads[-1].number > self.last_request or overdue:
            self.last_request += 1
            self.read_sent_at = self.now
            self.send(self.leader, "ask_index", term=self.term, number=self.last_request)

    def on_index(self, node: Node, message: dict[str, Any]) -> None:
        """Handle the leader's ReadIndex reply, which stays valid even if the leader has since changed."""
        if message["number"] <= self.last_request:
            result = ReadIndex(message["index"], str(node.id), frozenset(message["reachable"]))
            self._resolve_forwarded(message["number"], result)

    def _resolve_forwarded(self, number: float, result: ReadIndex | None) -> None:
        forwarded_reads = self.forwarded_reads
        self.forwarded_reads = []
        for request in forwarded_reads:
            if request.number <= number:
                self.defer(partial(request.done, result))
            else:
                self.forwarded_reads.append(request)
