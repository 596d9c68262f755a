"""The core's base class: readable names for `SyncObj`'s private fields, the outbox and the membership.

pysyncobj's `otherNodes` are the other voters, which count toward a quorum. Its `readonlyNodes` are the
learners, which receive entries but do not count.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from swarmpy.adapters.raft.consensus.pinned import (
    RAFT_STATE,
    CoreEnvironment,
    SyncObj,
    SyncObjConf,
    raft_node,
)
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.ports import SnapshotData, StateMachine

FOLLOWER: int = RAFT_STATE.FOLLOWER
CANDIDATE: int = RAFT_STATE.CANDIDATE
LEADER: int = RAFT_STATE.LEADER

DISTANT_PAST, DISTANT_FUTURE = float("-inf"), float("inf")


class SafetyError(RuntimeError):
    """A Raft invariant was violated, by a bug or a faulty disk. The member stops to avoid further damage."""


@dataclass(frozen=True, slots=True)
class Send:
    """A message to send after the iteration's disk write."""

    to: str
    body: dict[str, Any]


@dataclass(frozen=True, slots=True)
class Disconnect:
    """A request to close the connection to a member."""

    to: str


Outgoing = Send | Disconnect | Callable[[], None]
"""An outbox item. Items are released in order after the iteration's disk write."""


@dataclass(slots=True)
class OutgoingSnapshot:
    """A snapshot being sent to one member."""

    index: int
    blob: SnapshotData
    crc: int
    sent: int = 0
    acked: int = 0
    progress_at: float = DISTANT_PAST


@dataclass(slots=True)
class Progress:
    """The leader's replication state for one member, in addition to pysyncobj's next and match indexes."""

    probing: bool = True
    """Whether the match point is unknown. While it is, only one message is in flight."""
    inflight: deque[tuple[int, int, float, int]] = field(default_factory=deque)
    """Unacknowledged messages with entries: (last index, bytes, time sent, sequence number)."""
    reset_seq: int = 0
    """Rejections of messages with a lower sequence number are stale."""
    acked_seq: int = 0
    """The highest sequence number acknowledged."""
    snapshot: OutgoingSnapshot | None = None
    rtt: float = 0.0
    """Smoothed round-trip time, in seconds."""
    rtt_probe: tuple[int, float] | None = None
    """The message being timed: (sequence number, time sent)."""

    def reset(self, seq: int) -> None:
        """Drop everything in flight and return to probe mode."""
        self.probing = True
        self.inflight.clear()
        self.snapshot = None
        self.rtt_probe = None
        self.reset_seq = seq

    def record_response(self, seq: int, now: float) -> None:
        """Record the reply to message `seq` and update the round-trip time."""
        self.acked_seq = max(self.acked_seq, seq)
        if self.rtt_probe is not None and seq >= self.rtt_probe[0]:
            self.rtt += (now - self.rtt_probe[1] - self.rtt) / 4
            self.rtt_probe = None

    def expected_rtt(self, now: float) -> float:
        """Return the expected round-trip time in seconds: `rtt`, or the age of the timed message if
        greater.
        """
        return self.rtt if self.rtt_probe is None else max(self.rtt, now - self.rtt_probe[1])


class _OutboxTransport(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """A pysyncobj transport that queues messages in the outbox."""

    ready = True

    def __init__(self, core: CoreState) -> None:
        super().__init__(core, None, [])
        self._core = core

    def send(self, node: Node, message: dict[str, Any]) -> None:
        """Queue a message, adding `pre` and `force` to pysyncobj's own `request_vote`."""
        if message["type"] == "request_vote" and "pre" not in message:
            message = {**message, "pre": False, "force": self._core.force_election}
        self._core.outbox.append(Send(node.id, message))

    def destroy(self) -> None:
        """Do nothing: there is nothing to close."""


def _syncobj_field(name: str) -> Any:
    """Return a property that aliases a private field of `SyncObj`."""
    mangled = f"_SyncObj__{name}"

    def setter(self: Any, value: Any) -> None:
        setattr(self, mangled, value)

    return property(attrgetter(mangled), setter)


class CoreState(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """`SyncObj` with named fields, an outbox as its transport, and the membership taken from the log."""

    conf: SyncObjConf = _syncobj_field("conf")
    term: int = _syncobj_field("raftCurrentTerm")
    voted_for: str | None = _syncobj_field("votedForNodeId")
    votes_count: int = _syncobj_field("votesCount")
    log: Journal = _syncobj_field("raftLog")
    raft_state: int = _syncobj_field("raftState")
    leader: Node | None = _syncobj_field("raftLeader")
    commit_index: int = _syncobj_field("raftCommitIndex")
    applied_index: int = _syncobj_field("raftLastApplied")
    next_index: dict[Node, int] = _syncobj_field("raftNextIndex")
    match_index: dict[Node, int] = _syncobj_field("raftMatchIndex")
    last_response_at: dict[Node, float] = _syncobj_field("lastResponseTime")
    voters: set[Node] = _syncobj_field("otherNodes")
    learners: set[Node] = _syncobj_field("readonlyNodes")
    connected: set[Node] = _syncobj_field("connectedNodes")
    election_deadline: float = _syncobj_field("raftElectionDeadline")
    transfer_pending: bool = _syncobj_field("transferInProgress")
    noop_index: int | None = _syncobj_field("noopIDx")
    commit_waiters: dict[int, list[tuple[int, Callable[[Any, int], None]]]] = _syncobj_field(
        "commandsWaitingCommit"
    )

    def __init__(
        self,
        node_id: str,
        env: CoreEnvironment,
        state_machine: StateMachine,
        settings: RaftSettings,
        snapshot: Snapshot | None,
    ) -> None:
        self.me = raft_node(node_id)
        self.settings = settings
        self.state_machine = state_machine
        self.env = env
        self.outbox: list[Outgoing] = []
        self.force_election = False
        self.slowdown = 1.0
        """The factor by which this member waits longer for the others, because it is late itself."""
        self.progress: dict[str, Progress] = {}
        start = (0, Membership())
        if snapshot is not None:
            start = (snapshot.index, snapshot.membership)
        self.memberships: list[tuple[int, Membership]] = [start]
        self.commit_waiters = {}  # SyncObj reads every attribute before it initializes this one
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            appendEntriesPeriod=settings.heartbeat,
            raftMinTimeout=settings.election_min,
            raftMaxTimeout=settings.election_max,
            leaderFallbackTimeout=settings.election_max,
            connectionTimeout=settings.election_max,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
        )
        super().__init__(self.me, [], conf=conf, transport=_OutboxTransport(self))
        if snapshot is not None:
            self.commit_index = self.applied_index = snapshot.index
        self.scan_memberships(start[0] + 1)

    # -------------------------------------------------- accessors

    @property
    def now(self) -> float:
        """Seconds on the injected clock."""
        return self.env.now()

    @property
    def last_index(self) -> int:
        """Index of the last entry of the log."""
        return self.log[-1][1]

    @property
    def last_term(self) -> int:
        """Term of the last entry of the log."""
        return self.log[-1][2]

    @property
    def base_index(self) -> int:
        """Index of the first entry of the log."""
        return self.log[0][1]

    def send(self, node: Node, kind: str, **fields: Any) -> None:
        """Queue a message, to be sent after the iteration's disk write."""
        self.outbox.append(Send(node.id, {"type": kind, **fields}))

    def entries_from(self, index: int, count: int, size: int) -> list[tuple[bytes, int, int]]:
        """Return up to `count` entries starting at `index`, limited to about `size` bytes."""
        found: list[tuple[bytes, int, int]] = self._SyncObj__getEntries(index, count, size)
        return found

    # -------------------------------------------------- membership

    @property
    def membership(self) -> Membership:
        """The effective membership: the latest in the log, committed or not."""
        return self.memberships[-1][1]

    @property
    def membership_index(self) -> int:
        """The log index of the effective membership."""
        return self.memberships[-1][0]

    @property
    def committed_membership(self) -> Membership:
        """The latest committed membership."""
        return self.membership_at(self.commit_index)

    def membership_at(self, index: int) -> Membership:
        """Return the membership in effect after the entry at `index`."""
        for at, membership in reversed(self.memberships):
            if at <= index:
                return membership
        return self.memberships[0][1]

    @property
    def epoch(self) -> int | None:
        """The log epoch; see `ReplicatedLog.epoch`."""
        membership = self.membership  # None while a new member replays history that predates it
        return membership.epoch if membership.find(self.me.id) or self.me.id in membership.removed else None

    def is_voter(self) -> bool:
        """Return whether this member is a voter."""
        found = self.membership.find(self.me.id)
        return found is not None and found.voter

    def has_majority(self, ids: set[str]) -> bool:
        """Return whether `ids` includes a majority of the voters."""
        voters = self.membership.voters()
        return len(ids.intersection(voters)) * 2 > len(voters)

    def scan_memberships(self, index: int) -> None:
        """Rescan the log for membership entries from `index` on, and apply the last one."""
        self.memberships = [self.memberships[0], *(m for m in self.memberships[1:] if m[0] < index)]
        for command, at, _ in self.log[max(0, index - self.base_index) :]:
            found = Membership.from_entry(command)
            if found is not None:
                self.memberships.append((at, found))
        self.apply_membership()

    def compact_memberships(self, index: int) -> None:
        """Drop the memberships that a snapshot at `index` supersedes."""
        newer = [m for m in self.memberships if m[0] > index]
        self.memberships = [(index, self.membership_at(index)), *newer]

    def apply_membership(self) -> None:
        """Update `voters`, `learners` and `progress` from the effective membership."""
        others = [m for m in self.membership.members if m.id != self.me.id]
        self.voters = {raft_node(m.id) for m in others if m.voter}
        self.learners = {raft_node(m.id) for m in others if not m.voter}
        peers = self.voters | self.learners
        for node in sorted(peers, key=lambda n: str(n.id)):
            if node.id not in self.progress:
                self.progress[node.id] = Progress()
                self.next_index[node] = self.last_index + 1
                self.match_index[node] = 0
                self.last_response_at[node] = self.now
        for node in [n for n in self.next_index if n not in peers]:
            del self.next_index[node], self.match_index[node]
            self.last_response_at.pop(node, None)
            self.progress.pop(node.id, None)
