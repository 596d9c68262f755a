"""Timeouts, sizes and windows of the Raft log."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RaftSettings:
    """Times in seconds, sizes in bytes and lengths in log entries.

    With the defaults, writes resume within about two seconds of losing the leader.
    """

    heartbeat: float = 0.2
    """Interval between the leader's heartbeats to an idle member."""
    election_min: float = 1.0
    """Minimum election timeout; also the leader stickiness window."""
    election_max: float = 2.0
    """Maximum election timeout; the actual one is random, to avoid split votes. Also the check-quorum
    timeout, which is no shorter because members do not reply during disk writes.
    """
    fast_election_min: float = 0.15
    """When the connection to the leader breaks, the election timeout is redrawn between this and
    `fast_election_max`, to detect a dead process sooner. Pre-vote keeps this safe.
    """
    fast_election_max: float = 0.5
    stall_step_down: float = 5.0
    """A leader stops its heartbeats when a disk write takes this long, so that another member can take over.
    Reads and writes are blocked until then.
    """
    stall_timeout: float = 15.0
    """A disk counts as failed once a write takes this long, until the write completes."""
    tick_interval: float = 0.1
    """Maximum time between two driver iterations, unless the member is idle."""
    commit_announce_delay: float = 0.0005
    """Delay before a commit is announced, unless a later entry carries it first. The proposer gets its reply
    meanwhile.
    """
    read_hedge_delay: float = 0.01
    """Read confirmations go to the fastest quorum first, and to all members after this delay."""
    resend_timeout: float = 1.0
    """Entries that are unacknowledged for this long are resent."""
    max_entry: int = 1_500_000
    """Maximum proposal size. It is below `batch_bytes`, so an entry is never split."""
    batch_bytes: int = 2 * 1024 * 1024
    """Size at which no more entries are added to a message."""
    window_bytes: int = 4 * 1024 * 1024
    """Maximum unacknowledged bytes of entries per member."""
    window_messages: int = 64
    """Maximum unacknowledged messages with entries per member."""
    chunk_bytes: int = 128 * 1024
    """Size of a snapshot chunk."""
    chunks_in_flight: int = 4
    """Maximum unacknowledged snapshot chunks, which bounds what a heartbeat can queue behind."""
    max_proposals: int = 4096
    """Maximum queued proposals; further callers block."""
    step_bytes: int = 4 * 1024 * 1024
    """Bytes of proposals appended per iteration (one disk write)."""
    apply_entries: int = 1000
    """Maximum entries applied per iteration."""
    apply_seconds: float = 0.02
    """Time budget for applying entries in one iteration."""
    snapshot_entries: int = 10_000
    """Number of applied entries that triggers a snapshot and compaction."""
    snapshot_bytes: int = 64 * 1024 * 1024
    """Log growth that triggers a snapshot and compaction."""
    snapshot_retry: float = 10.0
    """Delay before retrying a snapshot that could not be stored."""
    keep_entries: int = 500
    """Entries retained before the snapshot, so that a slow follower can catch up from the log."""
    promote_lag: int = 64
    """A learner within this many entries of the leader is promoted to voter."""
    keep_bytes: int = 16 * 1024 * 1024
    """Size limit for the entries retained by `keep_entries`."""
    max_snapshot: int = 2 * 1024 * 1024 * 1024
    """Maximum size of a received snapshot."""
    max_inbox: int = 1024
    """Maximum queued messages before reading from the channels pauses."""
    dial_min: float = 0.05
    """Initial reconnect backoff; doubles, with jitter, up to `dial_max`."""
    dial_max: float = 1.0
    dial_timeout: float = 2.0
