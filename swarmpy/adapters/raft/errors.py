"""What this log refuses beyond ports.log. Nothing else belongs here."""

from __future__ import annotations

import errno

from swarmpy.ports import RaftError

DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
"""What the operating system says where there is no room."""
DISK_FULL = "its disk is full"
"""In what such a manager says of itself."""


class DiskError(OSError):
    """The log's disk refused; the message is a sentence for the operator."""

    @staticmethod
    def from_os_error(error: OSError) -> DiskError:
        """What the operating system said, why it matters and what would help."""
        reason = error.strerror or str(error) or type(error).__name__
        if error.filename:
            reason = f"{reason}: {error.filename}"
        if error.errno in DISK_FULL_ERRNOS:
            problem, remedy = DISK_FULL, "make room on it, and the log starts again by itself"
        else:
            problem = "its disk failed"
            remedy = (
                "look into the kernel's log; when the disk works again the log starts by itself, and when it "
                "does not, remove this manager from the cluster and join it again on another disk"
            )
        return DiskError(
            f"the log of this manager is stopped because {problem} ({reason}); nothing that was acknowledged is "
            f"lost; {remedy}"
        )


class MembershipError(RaftError):
    """A change of the membership was refused; the message says why and what would help."""


class ApplyError(RaftError):
    """The entry was committed, but the machine raised on it (a bug in the machine)."""
