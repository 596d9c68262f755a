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

from swarmpy.adapters.raft.consensus.snapshot_transfer import Installing
from swarmpy.adapters.raft.consensus.state import FOREVER, LEADER, NEVER
from swarmpy.ports import Latest


@dataclass(slots=True)
class Read:
    """Waits on the leader for proof of its leadership: a majority has to answer message `seq` or a later one.
    `done(index)` may only queue; None means not the leader any more."""

    seq: int
    index: int
    done: Callable[[int | None], None]
    by: Node | None = None
    """The member that asks: it named our term after its readers came, which is all that an answer proves."""


@dataclass(slots=True)
class Question:
    """Waits on another member for the leader's answer to message `number` or a later one."""

    number: int
    done: Callable[[Latest | None], None]


class Reading(Installing):
    """Defect fixed: SyncObj offers only the leader's own opinion that it leads."""

    def __init__(self, *args: Any) -> None:
        self.reads: list[Read] = []
        self.asked, self.asked_at = 0, NEVER
        """The number of the first message that asked for reads last, and when any did."""
        self.questions: list[Question] = []
        super().__init__(*args)
        # Answers to what this member asked in an earlier life mean none of its present questions.
        self.question = int(self.surroundings.chance() * 2**48)
        """The number of our last question to a leader."""

    def tell(self, callback: Callable[[], None]) -> None:
        """Call this behind the barrier."""
        self.outbox.append(callback)

    # -------------------------------------------------- the leader's side

    def read(self, done: Callable[[int | None], None]) -> None:
        """Ask for an index at or after everything acknowledged before this call (ReadIndex). `done(index)` is
        called behind the barrier, when it is applied here; None means that this member does not lead."""
        self._read(lambda index: self.tell(partial(done, index)))

    def _read(self, done: Callable[[int | None], None], by: Node | None = None) -> None:
        if self.raft_state == LEADER:
            self.reads.append(Read(self.seq + 1, max(self.commit_index, self.noop_index or 0), done, by))
        else:
            done(None)

    def on_ask_index(self, node: Node, message: dict[str, Any]) -> None:
        """Another member has readers. One that does not know yet who leads will ask again."""
        if message["term"] == self.term:
            self._read(partial(self._answer_question, node, message["number"]), by=node)

    def _answer_question(self, node: Node, number: int, index: int | None) -> None:
        if index is not None:
            self.send(node, "index", number=number, index=index, reachable=sorted(self.reachable()))

    def ask_for_reads(self) -> None:
        """Have our leadership proved where readers came since we last asked: by the members that answer
        soonest, as many as it takes; by everyone where these keep us waiting."""
        if self.questions:
            self._ask_leader()
        if self.raft_state != LEADER or not self.unspoken():
            return
        if self.reads[-1].seq > self.asked:
            self.asked, self.asked_at = self.seq + 1, self.now
            for node in self._quickest():
                if not self.feed(node):
                    self.heartbeat(node)
        elif self.now >= self.asked_at + self.settings.hedge:
            self._SyncObj__sendAppendEntries()

    def unspoken(self) -> bool:
        """Whether there are readers since whose coming not everyone was spoken to."""
        return bool(self.reads) and self.reads[-1].seq > self.spoken + 1

    def _quickest(self) -> list[Node]:
        """The voters that make a majority with us soonest."""
        ready = sorted(
            self.connected & self.voters, key=lambda n: (self.progress[n.id].patience(self.now), n.id)
        )
        return ready[: len(self.membership.voters()) // 2]

    def answer_reads(self) -> None:
        """Settle what was proved; all, where we lead no more."""
        if not self.reads:
            return
        reads, self.reads = self.reads, []
        leads = self.raft_state == LEADER
        proved = {by: self._proved(by) for by in {read.by for read in reads}} if leads else {}
        for read in reads:
            if not leads:
                read.done(None)
            elif read.seq <= proved[read.by] and read.index <= self.applied_index:
                read.done(read.index)
            else:
                self.reads.append(read)

    def _proved(self, by: Node | None) -> float:
        """The last message that a majority answered, for a reader of that member."""
        needed = len(self.membership.voters()) // 2
        if needed == 0:
            return FOREVER
        return sorted([FOREVER if node == by else self.progress[node.id].echoed for node in self.voters])[
            -needed
        ]

    def reachable(self) -> frozenset[str]:
        """Ids heard from within the last election time-out; meaningful on the leader."""
        if self.raft_state != LEADER:
            return frozenset()
        since = self.now - self.settings.election_min
        heard = {str(node.id) for node, at in self.last_heard.items() if at > since}
        return frozenset(heard & {str(n.id) for n in self.connected}) | {self.me.id}

    # -------------------------------------------------- the others' side

    def ask(self, done: Callable[[Latest | None], None]) -> None:
        """As `read`, of whoever leads; what is told may not be applied here yet. None: nobody leads, or not
        any more."""
        if self.raft_state == LEADER:
            self.read(lambda index: done(None if index is None else self._latest(index)))
        else:
            self.questions.append(Question(self.question + 1, done))

    def _latest(self, index: int) -> Latest:
        return Latest(index, self.me.id, self.reachable())

    def _ask_leader(self) -> None:
        """One message for all that came since the last; again while no answer comes."""
        if self.leader in (None, self.me) or self.removed:
            self._settle(FOREVER, None)
            return
        late = self.now >= self.asked_at + self.settings.heartbeat
        if self.questions[-1].number > self.question or late:
            self.question += 1
            self.asked_at = self.now
            self.send(self.leader, "ask_index", term=self.term, number=self.question)

    def on_index(self, node: Node, message: dict[str, Any]) -> None:
        """The leader's answer. It stays true, whoever leads by now."""
        if message["number"] <= self.question:
            told = Latest(message["index"], str(node.id), frozenset(message["reachable"]))
            self._settle(message["number"], told)

    def _settle(self, number: float, told: Latest | None) -> None:
        questions, self.questions = self.questions, []
        for question in questions:
            if question.number <= number:
                self.tell(partial(question.done, told))
            else:
                self.questions.append(question)
