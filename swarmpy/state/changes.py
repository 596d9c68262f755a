"""Changes to the cluster state. Each Raft log entry is one `Batch`."""

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects import AnyObject, kind_of


class Put(StrictStruct, frozen=True, tag="put", gc=False):
    """Create or replace an object. Its version and times are set on apply; `cause` is a human-readable
    reason.
    """

    item: AnyObject
    cause: str = ""

    @property
    def key(self) -> tuple[str, str]:
        """The object's (kind, ID)."""
        return (kind_of(self.item), self.item.id)


class Delete(StrictStruct, frozen=True, tag="delete", gc=False):
    """Remove an object if it exists."""

    kind: str
    id: str
    cause: str = ""

    @property
    def key(self) -> tuple[str, str]:
        """The object's (kind, ID)."""
        return (self.kind, self.id)


Change = Put | Delete


class RequestRecord(StrictStruct, frozen=True):
    """A completed request and its result, used to deduplicate retries."""

    id: str
    result_id: str
    at: int


class Batch(StrictStruct, frozen=True, kw_only=True):
    """One Raft log entry: changes computed from state version `based_on`, at cluster time `at` (ns).

    Every replica rejects the batch if its state has another version.
    """

    based_on: int
    at: int
    changes: tuple[Change, ...]
    requests: tuple[RequestRecord, ...] = ()
