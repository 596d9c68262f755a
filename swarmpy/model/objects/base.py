"""The base class of the objects in the cluster state."""

from swarmpy.model.codec import StrictStruct


class Object(StrictStruct, frozen=True, kw_only=True, gc=False):
    """Base class of all objects.

    `version` is the Raft log index of the last write, and times are in ns since the epoch; all are set on
    apply. Objects cannot form cycles, so `gc=False` spares the garbage collector from scanning them.
    """

    id: str
    version: int = 0
    created_at: int = 0
    updated_at: int = 0
