"""Log replication: AppendEntries, its replies and flow control.

See Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014), 5.3 and 5.4. Flow
control follows etcd's raft (probe, replicate, snapshot).
"""

import logging
from typing import Any

from pysyncobj.node import Node

from swarmpy.adapters.raft.consensus.election import Election
from swarmpy.adapters.raft.consensus.state import DISTANT_FUTURE, LEADER, SafetyError

logger = logging.getLogger(__name__)

_MAX_BATCH_ENTRIES = 4096


def keepalive_message(term: int) -> dict[str, Any]:
    """Return the keepalive that a follower sends during a disk write.

    It has seq 0, so it acknowledges no message and only shows that the follower is alive.
    """
    return {"type": "next_node_idx", "term": term, "next_node_idx": 1, "success": True, "seq": 0}


class Replication(Election):
    """Log replication, replacing `SyncObj`'s, whose defects are shown in tests/adapters/raft/stock."""

    def __init__(self, *args: Any) -> None:
        self.seq = 0
        self.broadcast_seq = 0
        """The last sequence number used before the latest broadcast."""
        self.announced_commit = 0
        """The commit index that was last broadcast."""
        self.announce_at = DISTANT_FUTURE
        """When to announce the commit index, unless another broadcast carries it first."""
        super().__init__(*args)

    # -------------------------------------------------- leader

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802  pysyncobj's name
        """Reset every follower's progress, then let `SyncObj` append the no-op."""
        for node in self.peers():
            self.progress[node.id].reset(self.seq + 1)
        super()._SyncObj__onBecomeLeader()

    def peers(self) -> list[Node]:
        """Return the other voters and the learners, sorted by ID."""
        return sorted(self.voters | self.learners, key=lambda n: str(n.id))

    def next_seq(self) -> int:
        """Return the next message sequence number, which the follower echoes in its reply."""
        self.seq += 1
        return self.seq

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802  pysyncobj's name
        """Send each connected peer its pending entries, or else a heartbeat.

        Defects fixed: `SyncObj` has no flow control for entries or snapshots, and splits large entries into
        pickles.
        """
        self._SyncObj__newAppendEntriesTime = self.now + self.settings.heartbeat
        self.announced_commit = self.commit_index
        self.broadcast_seq = self.seq
        self.announce_at = DISTANT_FUTURE
        for node in self.peers():
            if node in self.connected:
                self.resend_if_lost(node)
                if not self.replicate_to(node):
                    self.send_heartbeat(node)

    def announce_commit(self) -> None:
        """Broadcast the commit index without requesting replies.

        Each reply would cost the leader an iteration and carry no new information.
        """
        self.announced_commit = self.commit_index
        self.announce_at = DISTANT_FUTURE
        for node in self.peers():
            if node in self.connected:
                self.send_heartbeat(node, expect_reply=False)

    def replicate_to(self, node: Node) -> bool:
        """Send as much as the window allows, and return whether anything was sent."""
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
        """Return whether `node` is receiving a snapshot or lacks entries that were compacted."""
        return self.progress[node.id].snapshot is not None or self.next_index[node] <= self.base_index

    def send_snapshot(self, node: Node) -> bool:
        """Send snapshot chunks; implemented by `SnapshotTransfer`."""
        raise NotImplementedError

    def _is_window_open(self, node: Node) -> bool:
        progress = self.progress[node.id]
        if progress.probing:
            return not progress.inflight
        if len(progress.inflight) >= self.settings.window_messages:
            return False
        return sum(item[1] for item in progress.inflight) < self.settings.window_bytes

    def send_heartbeat(self, node: Node, *, expect_reply: bool = True) -> None:
        """Send an empty AppendEntries after the last entry sent, so that its reply also acknowledges that
        entry.
        """
        progress = self.progress[node.id]
        prev = self.match_index[node] if progress.snapshot else self.next_index[node] - 1
        self._send_append(node, max(prev, self.base_index), [], expect_reply=expect_reply)

    def _send_append(
        self, node: Node, prev: int, entries: list[list[Any]], *, expect_reply: bool = True
    ) -> None:
        prev_term = self.log.term_at(prev)
        assert prev_term is not None, "the previous entry must be in the log"
        seq = self.next_seq() if expect_reply else 0
        progress = self.progress[node.id]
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
        """Resend from the match index if entries timed out and a later message was acknowledged.

        Without that acknowledgement they may still be in flight, and on a slow link each retransmission would
        delay the next.
        """
        progress = self.progress[node.id]
        if not progress.inflight:
            return
        _, _, sent_at, seq = progress.inflight[0]
        if self.now - sent_at > self.settings.resend_timeout and progress.acked_seq > seq:
            self.rewind(node, self.match_index[node] + 1)

    def rewind(self, node: Node, index: int) -> None:
        """Resume from `index` in probe mode, ignoring rejections of earlier messages."""
        self.next_index[node] = index
        self.progress[node.id].reset(self.seq + 1)

    def on_next_node_idx(self, node: Node, message: dict[str, Any]) -> None:
        """Handle an AppendEntries reply.

        Defects fixed: replies from other terms are not counted, the match index never exceeds the leader's
        log, and a rejection rewinds once instead of once per message in flight.
        """
        if not self.accept_response(node, message) or message["seq"] == 0:  # a keepalive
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
            logger.error("raft member lost acknowledged entries and must be replaced: member=%s", node.id)
        else:
            self.replicate_to(node)

    def advance_match(self, node: Node, index: int) -> None:
        """Record that the follower's log is durable and matches the leader's up to `index`."""
        if index > self.last_index:
            raise SafetyError(f"{node.id} acknowledged entry {index}, but the log ends at {self.last_index}")
        progress = self.progress[node.id]
        progress.probing = False
        self.match_index[node] = max(self.match_index[node], index)
        self.next_index[node] = max(self.next_index[node], self.match_index[node] + 1)
        while progress.inflight and progress.inflight[0][0] <= self.match_index[node]:
            progress.inflight.popleft()

    def accept_response(self, node: Node, message: dict[str, Any]) -> bool:
        """Return whether the reply is for this leader and term, and if so record the contact."""
        if message["term"] > self.term:
            self.step_down(message["term"])
            return False
        progress = self.progress.get(node.id)
        if self.raft_state != LEADER or message["term"] != self.term or progress is None:
            return False
        if message["seq"] > self.seq:
            raise SafetyError(
                f"{node.id} replied to message {message['seq']}, but the last one sent is {self.seq}"
            )
        progress.record_response(message["seq"], self.now)
        self.last_response_at[node] = self.now
        return True

    # -------------------------------------------------- follower

    def on_append_entries(self, node: Node, message: dict[str, Any]) -> None:
        """Handle AppendEntries.

        Defects fixed: matching entries are kept (`SyncObj` always truncates at prevLogIdx and loses
        acknowledged entries). Only a real conflict truncates, and never committed entries. Neither the reply
        nor the commit index goes beyond what this message verifies.
        """
        if not self.accept_leader(node, message):
            return
        prev = message["prevLogIdx"]
        entries = message["entries"]
        if prev < self.base_index:
            # Entries up to the base index are committed, so they match. Skip them.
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
        """Follow the sender if its term is current or later. Otherwise reject the message and return
        False.
        """
        if message["term"] < self.term:
            self._send_append_response(node, message, self.last_index + 1, success=False)
            return False
        self.become_follower(node, message["term"])
        return True

    def _find_conflict(self, prev: int, prev_term: int) -> int | None:
        """Return the index from which the leader should retry, or None if the log matches at `prev`."""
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
            raise SafetyError(
                f"leader {self.leader} sent an entry that conflicts with committed entry {index}"
            )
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
