"""The replicated log: Raft on a pysyncobj core that does no I/O of its own. `RaftLog` is the entry point."""

import swarmpy.adapters.raft.pysyncobj_import  # noqa: F401  must be imported before pysyncobj
from swarmpy.adapters.raft.errors import ApplyError, MembershipError
from swarmpy.adapters.raft.log import RaftLog
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.frames import CorruptError

__all__ = [
    "ApplyError",
    "CorruptError",
    "MembershipError",
    "RaftLog",
    "RaftSettings",
]
