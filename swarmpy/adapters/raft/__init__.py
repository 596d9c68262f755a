"""The replicated log: pysyncobj as a Raft core that we drive (see log.py)."""

import swarmpy.adapters.raft.pysyncobj_import  # noqa: F401  first of all: see there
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
