"""The replicated log and the state machine that it drives. See the package's charter."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Protocol

SnapshotData = bytes | bytearray | memoryview
"""A machine's saved state. Large ones are never copied in one call: nothing else of the process would run."""


class StateMachine(Protocol):
    """The deterministic state machine that a replicated log drives. A refused entry is a result."""

    def apply(self, index: int, entry: bytes) -> Any:
        """Apply the committed entry at `index`; the return value reaches the proposer. Raises
        UnreadableError, which stops the log: without what others can read it would have another state."""

    def save(self) -> Callable[[], SnapshotData]:
        """Capture the present state at once (cheap); the returned function encodes it, and may run in
        another thread while `apply` goes on."""

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode a saved state, changing nothing (slow; may run in another thread); the returned function
        replaces the present state by it at once. Raises ValueError when the image is not one."""


class RaftRole(Enum):
    """What this member is to its log at the moment."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"
    REMOVED = "removed"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class RaftMember:
    """A member of the log: `id` is never reused; `address` is HOST:PORT of its wire server."""

    id: str
    address: str
    voter: bool = True


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """A moment's view of the log, for people and for shells."""

    role: RaftRole
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    members: tuple[RaftMember, ...]
    reachable: frozenset[str] = field(default_factory=frozenset)
    """Member ids heard from within the last election time-out (only meaningful on the leader)."""
    since_last_contact: Mapping[str, float] = field(default_factory=dict)
    """For how many seconds this member heard nothing of each other one that it ever heard (only meaningful on
    the leader). Followers hear only the leader, so it begins with the term for all others; that of the leader
    before goes on, but counts for no more than an election takes."""


@dataclass(frozen=True, slots=True)
class ReadIndex:
    """What the leader answered to a reader."""

    index: int
    """At or after every entry that was acknowledged before it was asked."""
    leader: str
    reachable: frozenset[str]
    """Member ids that it heard from within the last election time-out, and its own."""


class RaftError(Exception):
    """Base of what a log refuses. Never raised itself."""


class UnreadableEntryError(Exception):
    """A committed entry means nothing to this machine."""


class NotLeaderError(RaftError):
    """Not the leader: nothing was appended; try the member named in `leader`."""

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(f"this manager is not the leader (leader: {leader or 'unknown'})")
        self.leader = leader


class AmbiguousError(RaftError):
    """The leadership or the connection was lost after the entry was appended: it may or may not apply."""


class MemberRemovedError(RaftError):
    """This seat was given up, which cannot be taken back, and is never taken again."""


class NoQuorumError(RaftError):
    """Leadership could not be proved to a majority in time."""


class ReplicatedLog(Protocol):
    """A replicated, durable, totally ordered log driving a Machine. Members are seats: see model.ids."""

    failure: str | None
    """Why the log stopped by itself, or did not start (a full disk, say); None while it runs. It may be
    started again."""
    outdated: bool
    """Whether it stopped at an entry that the machine cannot read. It still stores entries and votes, and to
    start it again changes nothing: that takes a later version."""

    @property
    def catch_up_error(self) -> str | None:
        """What keeps a log that runs from catching up with the others: no room for a snapshot, say."""

    @property
    def epoch(self) -> int | None:
        """Which history this log is of: 0, or a random number since `recover_alone`, after which others may
        go on with the one before. None while it is not known: a new member has not found itself in the log
        yet, or the log is stopped."""

    async def start(self) -> None:
        """Recover from disk and take part. Raises CorruptError-like OSError/ValueError sentences."""

    async def stop(self) -> None:
        """Stop taking part; nothing acknowledged is lost."""

    def status(self) -> RaftStatus:
        """The present view."""

    async def propose(self, entry: bytes, *, timeout: float = 10.0) -> tuple[int, Any]:
        """Append, replicate, commit, apply; returns (index, what Machine.apply returned).

        Raises NotLeaderError (definitely not appended) or AmbiguousError.
        """

    async def read_index(self, *, timeout: float = 5.0) -> int:
        """On the leader: prove leadership to a majority and return an index at or after every entry
        acknowledged before the call; this member has applied it on return. Raises NotLeaderError or
        NoQuorumError."""

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        """On any member: how far to have applied (`wait_applied`) to read all that was acknowledged before
        the call, as the leader proved. Raises NotLeaderError where nobody leads, or NoQuorumError."""

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        """Return once this member applied `index`. Raises NoQuorumError after `timeout`."""

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        """Return as soon as role, term, leader or members differ from `seen`."""

    async def add_member(self, member: RaftMember, *, timeout: float = 30.0) -> None:
        """Leader only: add as learner, promote to voter when caught up. One change at a time. Raises
        SeatSpentError."""

    async def remove_member(self, member_id: str, *, timeout: float = 10.0) -> None:
        """Leader only: remove. The leader cannot remove itself: transfer first."""

    async def transfer_leadership(self, member_id: str | None = None, *, timeout: float = 5.0) -> None:
        """Leader only: hand leadership to a caught-up member; returns once it is handed over."""

    async def force_new_cluster(self) -> None:
        """While stopped: keep what is on disk and make this member the only one, for a cluster that lost
        its majority for good. Raises LogError where there is nothing to recover."""
