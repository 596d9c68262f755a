"""Errors of the Raft log, in addition to those in `ports.log`."""

import errno

from swarmpy.ports import RaftError

DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
"""The errno values that indicate a full disk."""
DISK_FULL = "its disk is full"
"""The phrase that identifies a full disk in a manager's error message."""


class DiskError(OSError):
    """An I/O error on the Raft log's disk, with a message for the operator."""

    @staticmethod
    def from_os_error(error: OSError) -> DiskError:
        """Wrap an `OSError` in a message that gives the cause and the remedy."""
        reason = error.strerror or str(error) or type(error).__name__
        if error.filename:
            reason = f"{reason}: {error.filename}"
        if error.errno in DISK_FULL_ERRNOS:
            problem = DISK_FULL
            remedy = "free disk space and the log will restart automatically"
        else:
            problem = "its disk failed"
            remedy = (
                "check the kernel log; the Raft log restarts automatically if the disk recovers; "
                "otherwise remove this manager from the cluster and rejoin it with another disk"
            )
        return DiskError(
            f"this manager's Raft log is stopped because {problem} ({reason}); no acknowledged write "
            f"is lost; {remedy}"
        )


class MembershipError(RaftError):
    """A membership change was rejected; the message gives the reason and the remedy."""


class ApplyError(RaftError):
    """The entry was committed, but the state machine raised on it, which is a bug."""
