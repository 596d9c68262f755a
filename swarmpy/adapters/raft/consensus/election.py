"""Leader election: pre-vote, leader stickiness, vote counting and stepping down.

See D. Ongaro, "Consensus: Bridging Theory and Practice" (2014): 4.2.3 (disruptive servers), 6.2
(check-quorum), 9.6 (pre-vote) and 3.10 (leadership transfer).
"""

from collections import defaultdict
from typing import Any

from pysyncobj.node import Node

from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON
from swarmpy.adapters.raft.consensus.state import (
    CANDIDATE,
    DISTANT_PAST,
    FOLLOWER,
    LEADER,
    CoreState,
    SafetyError,
)


class Election(CoreState):
    """`SyncObj`'s elections, with fixes for the defects shown in tests/adapters/raft/stock."""

    def __init__(self, *args: Any) -> None:
        self.votes: set[str] = set()
        self.prevotes: set[str] = set()
        self.prevote_won = False
        self.leader_contact_at = self.voted_at = DISTANT_PAST
        self.last_leader: str | None = None
        """The most recent leader seen since this member was last the leader."""
        self.apply_halted = False
        """Whether the state machine cannot decode a committed entry. The member never leads, but still votes
        and stores entries so that the others can make progress.
        """
        super().__init__(*args)
        if self.membership.voters() == (self.me.id,):
            self.election_deadline = DISTANT_PAST

    # -------------------------------------------------- role changes

    def has_live_leader(self) -> bool:
        """Return whether a leader made contact within the minimum election timeout (leader stickiness)."""
        if self.raft_state == LEADER:
            return True
        fresh = self.now - self.leader_contact_at < self.settings.election_min
        return self.leader is not None and fresh

    def become_follower(self, node: Node, term: int) -> None:
        """Follow `node`, the leader of `term`, which must not be older than the current term."""
        if self.raft_state == LEADER and term == self.term:
            raise SafetyError(f"{node.id} and {self.me.id} are both leader in term {term}")
        if term > self.term:
            self._SyncObj__setCurrentTerm(term, None)
            self.transfer_pending = False
        self._SyncObj__setState(FOLLOWER)
        self.leader = node
        self.last_leader = node.id
        self.leader_contact_at = self.now
        self.prevotes = set()
        if not self.transfer_pending:
            self.prevote_won = False
            self.reset_election_timer()

    def step_down(self, term: int) -> None:
        """Become a follower in the later `term`.

        Defect fixed: replies carry a term, so a stale leader finds out.
        """
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(FOLLOWER)
        self.leader = None
        self.prevotes = set()
        self.prevote_won = False

    def reset_election_timer(self) -> None:
        """Pick a new random election deadline."""
        self.election_deadline = self.now + self._SyncObj__generateRaftTimeout()

    def leader_connection_lost(self) -> None:
        """End leader stickiness and shorten the election timeout: the leader's process may be dead."""
        self.leader_contact_at = self.voted_at = DISTANT_PAST
        spread = self.settings.fast_election_max - self.settings.fast_election_min
        wait = self.settings.fast_election_min + spread * self.env.random()
        self.election_deadline = min(self.election_deadline, self.now + wait)

    def _SyncObj__setState(self, new_state: int) -> None:  # noqa: N802  pysyncobj's name
        """Change the role, failing pending proposals as ambiguous when a leader steps down.

        Defect fixed: in `SyncObj` they hang indefinitely.
        """
        if self.raft_state == LEADER and new_state != LEADER:
            self.fail_waiters()
            self.reset_election_timer()
        super()._SyncObj__setState(new_state)

    def fail_waiters(self) -> None:
        """Fail every uncommitted proposal with `UNKNOWN_OUTCOME`."""
        waiting = self.commit_waiters
        self.commit_waiters = defaultdict(list)
        for index in sorted(waiting):
            for _, callback in waiting[index]:
                callback(None, FAIL_REASON.UNKNOWN_OUTCOME)

    def _SyncObj__setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802  pysyncobj's name
        """Set the term and vote, and reset the votes received.

        Defect fixed: `SyncObj` keeps a counter instead of a set of voters.
        """
        self.votes = {self.me.id} if voted_for == self.me.id else set()
        super()._SyncObj__setCurrentTerm(term, voted_for)

    # -------------------------------------------------- campaigning

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802  pysyncobj's name
        """Return whether a campaign may start. `SyncObj` calls this when the election deadline passes.

        The first call requests pre-votes and returns False. Once a majority has granted them, it returns
        True. Learners and removed members never campaign.

        Defect fixed: without pre-vote, a partitioned member raises the term indefinitely.
        """
        if self.apply_halted or not self.is_voter():
            self.reset_election_timer()
            return False
        if self.prevote_won or not self.voters:
            self.prevote_won = False
            self.prevotes = set()
            return True
        waited = self.now - max(self.leader_contact_at, self.voted_at)
        if (
            self.slowdown > 1
            and waited < self.settings.election_max * self.slowdown - self.settings.election_min
        ):
            self.reset_election_timer()  # this member is late itself, and would be no better a leader
            return False
        self.force_election = False
        self.transfer_pending = False
        self.reset_election_timer()
        self.leader = None
        self.prevotes = {self.me.id}
        for node in sorted(self.voters, key=lambda n: str(n.id)):
            self.send(
                node,
                "request_vote",
                term=self.term + 1,
                last_log_index=self.last_index,
                last_log_term=self.last_term,
                pre=True,
                force=False,
            )
        return False

    def campaign_now(self) -> None:
        """Start a real election on the next tick."""
        self.prevotes = set()
        self.prevote_won = True
        self.election_deadline = DISTANT_PAST

    def on_timeout_now(self, node: Node, message: dict[str, Any]) -> None:
        """Handle a leadership transfer to this member."""
        if message["term"] == self.term and node == self.leader and self.is_voter():
            self.force_election = True
            self.transfer_pending = True
            self.campaign_now()

    # -------------------------------------------------- voting

    def on_request_vote(self, node: Node, message: dict[str, Any]) -> None:
        """Handle a vote or pre-vote request.

        Defects fixed: a rejection is sent, with the local term. A member with a live leader rejects the
        request without changing its term, unless that leader initiated the election. A repeated request gets
        the same vote.
        """
        term = message["term"]
        pre = message["pre"]
        if self.has_live_leader() and not message["force"]:
            self._send_vote_response(node, self.term, pre=pre, granted=False)
            return
        if term > self.term and not pre:
            self.step_down(term)
        candidate_last = (message["last_log_term"], message["last_log_index"])
        granted = candidate_last >= (self.last_term, self.last_index)
        if pre:
            granted = granted and term > self.term and not self._voted_recently()
        else:
            granted = granted and term == self.term and self.raft_state == FOLLOWER
            granted = granted and self.voted_for in (None, node.id)
        if granted and not pre:
            self._SyncObj__setCurrentTerm(term, node.id)
            self.prevote_won = False
            self.reset_election_timer()
            self.outbox.append(self._on_vote_sent)
        self._send_vote_response(node, term if granted else self.term, pre=pre, granted=granted)

    def _on_vote_sent(self) -> None:
        """Record when the vote became durable and was sent."""
        self.voted_at = self.now

    def _voted_recently(self) -> bool:
        """Return whether this member has just voted, so that the winner may not have announced itself yet.

        With slow disks the losers are already requesting pre-votes for the next term, and would depose each
        winner immediately.
        """
        return self.now - self.voted_at < self.settings.election_min / 2

    def _send_vote_response(self, node: Node, term: int, *, pre: bool, granted: bool) -> None:
        self.send(node, "response_vote", term=term, pre=pre, granted=granted)

    def on_response_vote(self, node: Node, message: dict[str, Any]) -> None:
        """Count a vote or pre-vote.

        Defect fixed: each vote counts once, and only if it comes from a voter.
        """
        term = message["term"]
        if not message["granted"]:
            if term > self.term:
                self.step_down(term)
            return
        if node not in self.voters:
            return
        if message["pre"]:
            if self.prevotes and term == self.term + 1:
                self.prevotes.add(node.id)
                if self.has_majority(self.prevotes):
                    self.campaign_now()
            return
        if self.raft_state == CANDIDATE and term == self.term:
            self.votes.add(node.id)
            if self.has_majority(self.votes):
                self.prevotes, self.prevote_won = set(), False  # cancel any pre-vote for the next term
                self._SyncObj__onBecomeLeader()
