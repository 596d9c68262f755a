"""Reading: how far a member must have applied to have all that was acknowledged before somebody asked.

What belongs here: the proof that the leader leads, for readers on any member. What does not: waiting until
that much is applied (adapters/raft/log.py).

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), 6.4: ReadIndex, also for followers.
"""

from __future__ import annotations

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
    """Waits on the leader for proof of its leadership: a majority has to answer message `seq` or a later one.
    `done(index)` may only queue; None means not the leader any more."""

    seq: int
    index: int
    done: Callable[[int | None], None]
    requester: Node | None = None
    """The member that asks: it named our term after its readers came, which is all that an answer proves."""


@dataclass(slots=True)
class ForwardedRead:
    """Waits on another member for the leader's answer to message `number` or a later one."""

    number: int
    done: Callable[[ReadIndex | None], None]


class ReadIndexing(SnapshotTransfer):
    """Defect fixed: SyncObj offers only the leader's own opinion that it leads."""

    def __init__(self, *args: Any) -> None:
        self.reads: list[PendingRead] = []
        self.confirm_seq, self.read_sent_at = 0, DISTANT_PAST
        """The number of the first message that asked for reads last, and when any did."""
        self.forwarded_reads: list[ForwardedRead] = []
        super().__init__(*args)
        # Answers to what this member asked in an earlier life mean none of its present questions.
        self.last_request = int(self.env.random() * 2**48)
        """The number of our last question to a leader."""

    def defer(self, callback: Callable[[], None]) -> None:
        """Call this behind the barrier."""
        self.outbox.append(callback)

    # -------------------------------------------------- the leader's side

    def read(self, done: Callable[[int | None], None]) -> None:
        """Ask for an index at or after everything acknowledged before this call (ReadIndex). `done(index)` is
        called behind the barrier, when it is applied here; None means that this member does not lead."""
        self._queue_read(lambda index: self.defer(partial(done, index)))

    def _queue_read(self, done: Callable[[int | None], None], requester: Node | None = None) -> None:
        if self.raft_state == LEADER:
            self.reads.append(
                PendingRead(self.seq + 1, max(self.commit_index, self.noop_index or 0), done, requester)
            )
        else:
            done(None)

    def on_ask_index(self, node: Node, message: dict[str, Any]) -> None:
        """Another member has readers. One that does not know yet who leads will ask again."""
        if message["term"] == self.term:
            self._queue_read(partial(self._send_read_index, node, message["number"]), requester=node)

    def _send_read_index(self, node: Node, number: int, index: int | None) -> None:
        if index is not None:
            self.send(node, "index", number=number, index=index, reachable=sorted(self.reachable()))

    def confirm_reads(self) -> None:
        """Have our leadership proved where readers came since we last asked: by the members that answer
        soonest, as many as it takes; by everyone where these keep us waiting."""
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
        """Whether there are readers since whose coming not everyone was spoken to."""
        return bool(self.reads) and self.reads[-1].seq > self.broadcast_seq + 1

    def _fastest_quorum(self) -> list[Node]:
        """The voters that make a majority with us soonest."""
        ready = sorted(
            self.connected & self.voters, key=lambda n: (self.progress[n.id].expected_rtt(self.now), n.id)
        )
        return ready[: len(self.membership.voters()) // 2]

    def resolve_reads(self) -> None:
        """Settle what was proved; all, where we lead no more."""
        if not self.reads:
            return
        reads, self.reads = self.reads, []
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
        """The last message that a majority answered, for a reader of that member."""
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
        """Ids heard from within the last election time-out; meaningful on the leader."""
        if self.raft_state != LEADER:
            return frozenset()
        since = self.now - self.settings.election_min
        recent = {str(node.id) for node, at in self.last_response_at.items() if at > since}
        return frozenset(recent & {str(n.id) for n in self.connected}) | {self.me.id}

    # -------------------------------------------------- the others' side

    def request_read_index(self, done: Callable[[ReadIndex | None], None]) -> None:
        """As `read`, of whoever leads; what is told may not be applied here yet. None: nobody leads, or not
        any more."""
        if self.raft_state == LEADER:
            self.read(lambda index: done(None if index is None else self._make_read_index(index)))
        else:
            self.forwarded_reads.append(ForwardedRead(self.last_request + 1, done))

    def _make_read_index(self, index: int) -> ReadIndex:
        return ReadIndex(index, self.me.id, self.reachable())

    def _forward_reads(self) -> None:
        """One message for all that came since the last; again while no answer comes."""
        if self.leader in (None, self.me) or self.removed:
            self._resolve_forwarded(DISTANT_FUTURE, None)
            return
        overdue = self.now >= self.read_sent_at + self.settings.heartbeat
        if self.forwarded_reads[-1].number > self.last_request or overdue:
            self.last_request += 1
            self.read_sent_at = self.now
            self.send(self.leader, "ask_index", term=self.term, number=self.last_request)

    def on_index(self, node: Node, message: dict[str, Any]) -> None:
        """The leader's answer. It stays true, whoever leads by now."""
        if message["number"] <= self.last_request:
            result = ReadIndex(message["index"], str(node.id), frozenset(message["reachable"]))
            self._resolve_forwarded(message["number"], result)

    def _resolve_forwarded(self, number: float, result: ReadIndex | None) -> None:
        forwarded_reads, self.forwarded_reads = self.forwarded_reads, []
        for request in forwarded_reads:
            if request.number <= number:
                self.defer(partial(request.done, result))
            else:
                self.forwarded_reads.append(request)
