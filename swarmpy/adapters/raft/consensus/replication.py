"""Replication: the leader's feeding of its followers, and the followers' keeping of what they proved.

What belongs here: append_entries, its answers, and the pace of both. What does not: snapshots
(snapshot_transfer.py), elections (election.py).

Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014), 5.3 and 5.4;
flow control after etcd's raft (probe, replicate, snapshot).
"""

from __future__ import annotations

import logging
from typing import Any

from pysyncobj.node import Node

from swarmpy.adapters.raft.consensus.election import Election
from swarmpy.adapters.raft.consensus.state import DISTANT_FUTURE, LEADER, SafetyError

logger = logging.getLogger(__name__)

_MAX_BATCH_ENTRIES = 4096


def keepalive_message(term: int) -> dict[str, Any]:
    """What a follower says while its disk writes: an answer to no message (their numbers begin at 1), which
    proves nothing but that the leader is heard."""
    return {"type": "next_node_idx", "term": term, "next_node_idx": 1, "success": True, "seq": 0}


class Replication(Election):
    """SyncObj's replication with the defects that tests/adapters/raft/stock shows fixed."""

    def __init__(self, *args: Any) -> None:
        self.seq = 0
        self.broadcast_seq = 0
        """The number of the last message before those that went to everyone."""
        self.announced_commit = 0
        """The commit index that everyone was told last."""
        self.announce_at = DISTANT_FUTURE
        """When the others are told of a commit, unless there is something else to say before."""
        super().__init__(*args)

    # -------------------------------------------------- the leader's side

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802  the overridden name is pysyncobj's
        """A new leader knows nothing of its followers' logs; then SyncObj appends the no-op."""
        for node in self.peers():
            self.progress[node.id].reset(self.seq + 1)
        super()._SyncObj__onBecomeLeader()

    def peers(self) -> list[Node]:
        """The other voters and the learners, in order of id."""
        return sorted(self.voters | self.learners, key=lambda n: str(n.id))

    def next_seq(self) -> int:
        """The number of the next message to a follower; its answer repeats it."""
        self.seq += 1
        return self.seq

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802  the overridden name is pysyncobj's
        """Speak to everyone: entries where there are any, a heartbeat where not.

        Defects fixed: SyncObj floods (no window), cuts large entries into pickles, and pushes snapshots as
        fast as it can.
        """
        self._SyncObj__newAppendEntriesTime = self.now + self.settings.heartbeat
        self.announced_commit = self.commit_index
        self.broadcast_seq, self.announce_at = self.seq, DISTANT_FUTURE
        for node in self.peers():
            if node in self.connected:
                self.resend_if_lost(node)
                if not self.replicate_to(node):
                    self.send_heartbeat(node)

    def announce_commit(self) -> None:
        """Tell everyone how far the log is committed. Nobody answers that: each answer would cost the leader
        a turn, and prove nothing that is not known."""
        self.announced_commit, self.announce_at = self.commit_index, DISTANT_FUTURE
        for node in self.peers():
            if node in self.connected:
                self.send_heartbeat(node, expect_reply=False)

    def replicate_to(self, node: Node) -> bool:
        """Send what the window allows; whether anything was sent."""
        progress = self.progress[node.id]
        if self.needs_snapshot(node):
            return self.send_snapshot(node)
        sent = False
        while self.next_index[node] <= self.last_index and self._is_window_open(node):
            first = self.next_index[node]
            entries = self.entries_from(first, _MAX_BATCH_ENTRIES, self.settings.batch_bytes)
            self._send_append(node, first - 1, [[entry[0], entry[2]] for entry in entries])
            size = sum(len(entry[0]) for entry in entries)
            progress.inflight.append((entries[-1][1], size, self.now, self.seq))
            self.next_index[node] = entries[-1][1] + 1
            sent = True
        return sent

    def needs_snapshot(self, node: Node) -> bool:
        """Whether it is being sent one, or lacks entries that are in the log no more."""
        return self.progress[node.id].snapshot is not None or self.next_index[node] <= self.base_index

    def send_snapshot(self, node: Node) -> bool:
        """See snapshot_transfer.py."""
        raise NotImplementedError

    def _is_window_open(self, node: Node) -> bool:
        progress = self.progress[node.id]
        if progress.probing:
            return not progress.inflight
        if len(progress.inflight) >= self.settings.window_messages:
            return False
        return sum(item[1] for item in progress.inflight) < self.settings.window_bytes

    def send_heartbeat(self, node: Node, *, expect_reply: bool = True) -> None:
        """An append without entries: at the end of what was sent, so that its answer also proves it."""
        progress = self.progress[node.id]
        prev = self.match_index[node] if progress.snapshot else self.next_index[node] - 1
        self._send_append(node, max(prev, self.base_index), [], expect_reply=expect_reply)

    def _send_append(
        self, node: Node, prev: int, entries: list[list[Any]], *, expect_reply: bool = True
    ) -> None:
        prev_term = self.log.term_at(prev)
        assert prev_term is not None, "the entry before is held"
        seq, progress = self.next_seq() if expect_reply else 0, self.progress[node.id]
        if progress.rtt_probe is None and expect_reply:
            progress.rtt_probe = (seq, self.now)
        self.send(
            node,
            "append_entries",
            term=self.term,
            commit_index=self.commit_index,
            prevLogIdx=prev,
            prevLogTerm=prev_term,
            entries=entries,
            seq=seq,
        )

    def resend_if_lost(self, node: Node) -> None:
        """Entries that stay unanswered are sent again from what is known to match, once something that was
        said after them is answered: until then they may be on their way, and over a slow connection each
        repetition would make the next one later."""
        progress = self.progress[node.id]
        if not progress.inflight:
            return
        _, _, sent_at, seq = progress.inflight[0]
        if self.now - sent_at > self.settings.resend_timeout and progress.acked_seq > seq:
            self.rewind(node, self.match_index[node] + 1)

    def rewind(self, node: Node, index: int) -> None:
        """Go on from `index`, carefully; refusals of what was sent before are ignored."""
        self.next_index[node] = index
        self.progress[node.id].reset(self.seq + 1)

    def on_next_node_idx(self, node: Node, message: dict[str, Any]) -> None:
        """A follower's answer.

        Defects fixed: an answer of another term proves nothing; `match` never passes our own log; a
        refusal rewinds once, not once for each message that was on its way.
        """
        if not self.accept_response(node, message) or message["seq"] == 0:  # see sign_of_life
            return
        progress = self.progress[node.id]
        next_index = message["next_node_idx"]
        if not message["success"]:
            if progress.snapshot is None and message["seq"] >= progress.reset_seq:
                self._on_append_rejected(node, next_index)
            return
        self.advance_match(node, next_index - 1)
        if self.next_index[node] <= self.last_index:
            self.replicate_to(node)

    def _on_append_rejected(self, node: Node, next_index: int) -> None:
        lowest = self.match_index[node] + 1
        self.rewind(node, max(lowest, min(next_index, self.next_index[node])))
        if next_index < lowest:
            logger.error("%s lost entries that it had acknowledged: replace it", node.id)
        else:
            self.replicate_to(node)

    def advance_match(self, node: Node, index: int) -> None:
        """The follower's log equals ours up to `index`, and is on its disk."""
        if index > self.last_index:
            raise SafetyError(f"{node.id} acknowledged entry {index} of {self.last_index}")
        progress = self.progress[node.id]
        progress.probing = False
        self.match_index[node] = max(self.match_index[node], index)
        self.next_index[node] = max(self.next_index[node], self.match_index[node] + 1)
        while progress.inflight and progress.inflight[0][0] <= self.match_index[node]:
            progress.inflight.popleft()

    def accept_response(self, node: Node, message: dict[str, Any]) -> bool:
        """Whether this answers us as the leader of this term; then the follower was heard."""
        if message["term"] > self.term:
            self.step_down(message["term"])
            return False
        progress = self.progress.get(node.id)
        if self.raft_state != LEADER or message["term"] != self.term or progress is None:
            return False
        if message["seq"] > self.seq:
            raise SafetyError(f"{node.id} answered message {message['seq']} of {self.seq}")
        progress.record_response(message["seq"], self.now)
        self.last_response_at[node] = self.now
        return True

    # -------------------------------------------------- the follower's side

    def on_append_entries(self, node: Node, message: dict[str, Any]) -> None:
        """Keep what the leader sent.

        Defects fixed: entries that match are kept (SyncObj cut the log at prevLogIdx always, and lost what
        it had acknowledged); only a real conflict cuts, never below the commit index; the answer claims no
        more than this message proves; the commit index follows only what it proves.
        """
        if not self.accept_leader(node, message):
            return
        prev, entries = message["prevLogIdx"], message["entries"]
        if prev < self.base_index:
            # What is below our base was committed before: it matches. Go on behind it.
            entries = entries[self.base_index - prev :]
            verified = prev + len(message["entries"])
            prev = min(verified, self.base_index)
        elif (retry_index := self._find_conflict(prev, message["prevLogTerm"])) is not None:
            self._send_append_response(node, message, retry_index, success=False)
            return
        self._append_entries(prev, entries)
        verified = prev + len(entries)
        self.commit_index = max(self.commit_index, min(message["commit_index"], verified))
        if message["seq"]:
            self._send_append_response(node, message, verified + 1, success=True)

    def accept_leader(self, node: Node, message: dict[str, Any]) -> bool:
        """Whether the sender leads our term or a later one; if not, it is told our term."""
        if message["term"] < self.term:
            self._send_append_response(node, message, self.last_index + 1, success=False)
            return False
        self.become_follower(node, message["term"])
        return True

    def _find_conflict(self, prev: int, prev_term: int) -> int | None:
        """Where the leader should go on, when our log does not have its entry `prev`; None when it has."""
        local_term = self.log.term_at(prev)
        if local_term == prev_term:
            return None
        if local_term is None:
            return self.last_index + 1
        first = prev
        while first - 1 > self.commit_index and self.log.term_at(first - 1) == local_term:
            first -= 1
        return first

    def _append_entries(self, prev: int, entries: list[list[Any]]) -> None:
        first_new: int | None = None
        for offset, (command, term) in enumerate(entries):
            index = prev + 1 + offset
            if index <= self.last_index:
                if self.log.term_at(index) == term:
                    continue
                self._truncate_from(index)
            if first_new is None:
                first_new = index
            self.log.add(command, index, term)
        if first_new is not None:
            self.scan_memberships(first_new)

    def _truncate_from(self, index: int) -> None:
        if index <= self.commit_index:
            raise SafetyError(f"the leader {self.leader} contradicts entry {index}, which was committed here")
        self._SyncObj__deleteEntriesFrom(index)

    def _send_append_response(
        self, node: Node, message: dict[str, Any], next_index: int, *, success: bool
    ) -> None:
        self.send(
            node,
            "next_node_idx",
            term=self.term,
            next_node_idx=next_index,
            success=success,
            seq=message["seq"],
        )
