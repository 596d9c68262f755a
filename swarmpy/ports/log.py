"""The interfaces of the Raft log and its state machine."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Protocol

SnapshotData = bytes | bytearray | memoryview
"""A serialized state machine. Never copy a large one in a single call, which would stall the whole
process.
"""


class StateMachine(Protocol):
    """The deterministic state machine driven by the Raft log. Rejecting an entry is a result, not an
    error.
    """

    def apply(self, index: int, entry: bytes) -> Any:
        """Apply the committed entry at `index`. The return value is passed to the proposer.

        Raises UnreadableEntryError, which halts the log: skipping the entry would make this replica diverge.
        """

    def save(self) -> Callable[[], SnapshotData]:
        """Capture the current state cheaply and return a function that encodes it.

        That function may run in another thread, concurrently with `apply`.
        """

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode `snapshot` and return a function that installs it atomically.

        Decoding is slow, has no side effects and may run in another thread. Raises ValueError if the snapshot
        is invalid.
        """


class RaftRole(Enum):
    """A member's current role in the Raft group."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"
    REMOVED = "removed"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class RaftMember:
    """A Raft member. `id` is never reused; `address` is the HOST:PORT of its RPC server."""

    id: str
    address: str
    voter: bool = True


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """A point-in-time view of the local Raft member."""

    role: RaftRole
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    members: tuple[RaftMember, ...]
    reachable: frozenset[str] = field(default_factory=frozenset)
    """IDs of the members in contact within the last election timeout. Only meaningful on the leader."""
    since_last_contact: Mapping[str, float] = field(default_factory=dict)
    """Seconds since the last contact with each member ever seen. Only meaningful on the leader.

    Followers have contact only with the leader, so these timers start with the term. The previous leader's
    timer carries over, capped at the duration of an election.
    """

    @property
    def has_quorum(self) -> bool:
        """Whether this member leads, and has heard from a majority within the last election timeout."""
        voters = {member.id for member in self.members if member.voter}
        return self.role is RaftRole.LEADER and 2 * len(voters & self.reachable) > len(voters)


@dataclass(frozen=True, slots=True)
class ReadIndex:
    """The leader's response to a read index request."""

    index: int
    """An index at or after every entry acknowledged before the request."""
    leader: str
    reachable: frozenset[str]
    """IDs of the leader and of the members in contact with it within the last election timeout."""


class RaftError(Exception):
    """Base class of Raft errors."""


class UnreadableEntryError(Exception):
    """The state machine cannot decode a committed entry."""


class NotLeaderError(RaftError):
    """This member is not the leader and appended nothing. Retry on `leader`."""

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(f"this manager is not the leader (leader: {leader or 'unknown'})")
        self.leader = leader


class AmbiguousError(RaftError):
    """Leadership or the connection was lost after the entry was appended; it may or may not be committed."""


class MemberRemovedError(RaftError):
    """The member was permanently removed, and its ID cannot be reused."""


class NoQuorumError(RaftError):
    """A quorum did not confirm leadership before the timeout."""


class ReplicatedLog(Protocol):
    """A replicated, durable, totally ordered log that drives a `StateMachine`. Member IDs: see model.ids."""

    failure: str | None
    """Why the log stopped or failed to start, such as a full disk; None while it is running. It can be
    restarted.
    """
    outdated: bool
    """Whether applying halted at an entry that the state machine cannot read. The member still stores entries
    and votes. Only an upgrade helps; a restart does not.
    """

    @property
    def catch_up_error(self) -> str | None:
        """Why a running member cannot catch up, such as no disk space for a snapshot."""

    @property
    def epoch(self) -> int | None:
        """The log epoch: 0, or a random number after `force_new_cluster` or `seed`, since other members may
        continue the old history. None if the log is stopped or a new member has not yet seen itself in it.
        """

    async def start(self) -> None:
        """Recover from disk and start participating. Raises OSError or ValueError with a user-facing
        message.
        """

    async def stop(self) -> None:
        """Stop participating. No acknowledged entry is lost."""

    def status(self) -> RaftStatus:
        """Return the current status."""

    async def propose(self, entry: bytes, *, timeout: float = 10.0) -> tuple[int, Any]:
        """Append `entry`, wait until it is applied, and return (index, result of `StateMachine.apply`).

        Raises NotLeaderError (definitely not appended) or AmbiguousError.
        """

    async def read_index(self, *, timeout: float = 5.0) -> int:
        """Confirm leadership with a quorum and return a read index. Leader only.

        The index is at or after every entry acknowledged before the call, and is applied locally on return.
        Raises NotLeaderError or NoQuorumError.
        """

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        """Get a read index from the leader, on any member. Pass it to `wait_applied` for a linearizable read.

        Raises NotLeaderError if there is no leader, or NoQuorumError.
        """

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        """Wait until this member has applied `index`. Raises NoQuorumError after `timeout` seconds."""

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        """Wait until the role, term, leader or members differ from `previous`."""

    async def add_member(self, member: RaftMember, *, timeout: float = 30.0) -> None:
        """Add `member` as a learner and promote it to voter once it has caught up.

        Leader only, one change at a time. Raises MemberRemovedError.
        """

    async def remove_member(self, member_id: str, *, timeout: float = 10.0) -> None:
        """Remove a member. Leader only; the leader must transfer leadership before it can be removed."""

    async def transfer_leadership(self, member_id: str | None = None, *, timeout: float = 5.0) -> None:
        """Transfer leadership to a caught-up member and wait for the handover. Leader only."""

    async def force_new_cluster(self) -> None:
        """Make this member the only one, keeping its on-disk state, after permanent loss of quorum.

        The log must be stopped. Raises RaftError if there is nothing to recover.
        """

    def request_snapshot(self) -> None:
        """Take a snapshot soon. It is all that a member knows after a restart, until there is a leader."""

    async def reencrypt(self) -> None:
        """Rewrite this member's files with the encryptor's current key, while the log keeps running.

        Raises OSError, ValueError if a file is damaged, or RaftError if the log is stopped.
        """

    async def seed(self, index: int, snapshot: SnapshotData) -> None:
        """Write a log that begins with `snapshot` at `index`, in a new epoch, with only this member.

        The log must be stopped. Raises OSError, or ValueError if the disk already has a log.
        """
