"""Replicated volumes and their copies."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

ReplicaState = Literal["", "connecting", "syncing", "failed", "unverified"]
"""A copy is unverified if both are listed as current, and only the other can tell whether it still is."""
DAMAGED = "its file system has errors"
"""How the error of such a primary begins."""


class Replica(StrictStruct, frozen=True, kw_only=True):
    """One copy of a replicated volume. Times are cluster time in ns."""

    id: str
    node_id: str
    node_name: str = ""
    current: bool = False
    """Whether it has every confirmed write."""
    current_until: int = 0
    """For a stale copy, when it was last current, or 0."""
    incomplete: bool = False
    """Whether it is new or the target of an unfinished resync, and so holds no usable files."""
    away_since: int = 0
    """Since when it could not have taken over and has not been catching up, or 0."""
    replaces_plain: bool = False
    """Whether the node's plain volume of that name is an earlier form of this one, and may be deleted."""
    reserved: int = 0
    state: ReplicaState = ""
    progress: int = 0
    """The percentage of a resync that is done."""
    error: str = ""

    @property
    def is_damaged(self) -> bool:
        """Whether it is mounted with a file system error that no check has repaired."""
        return self.error.startswith(DAMAGED)

    @property
    def is_failing(self) -> bool:
        """Whether an operation on it has failed. A damaged file system may still work."""
        return self.error not in ("", DAMAGED)


ReplicationPhase = Literal["converting", "replicated", "reverting", "retired", "removed"]
ReplicationStep = Literal["", "copying", "stopping", "finishing", "fencing"]


class ReplicatedVolume(Object, frozen=True, kw_only=True, tag="replicated-volume"):
    """A volume with two synchronous copies; see docs/design/replication.md. Sizes are in bytes."""

    name: str
    size: int
    declared: int = 0
    """The size that the services' labels last asked for."""
    labels: dict[str, str] = {}
    """The labels of the Engine's volume."""
    phase: ReplicationPhase = "converting"
    step: ReplicationStep = ""
    """The progress of a conversion, a switchover or a failover."""
    since: int = 0
    """When the step began (cluster time, ns)."""
    epoch: int = 0
    """Rises with every decision. Only reports of the present epoch count."""
    copies: tuple[Replica, ...] = ()
    """The primary, and then the secondary."""
    discarded: tuple[Replica, ...] = ()
    """The copies that their nodes have yet to delete."""
    port: int = 0
    secret: str = ""
    grant: str = ""
    """The isolation in which the primary may confirm writes alone."""
    forced: bool = False
    """Whether a user has chosen the primary, which has not served since."""
    unconfirmed: bool = False
    """Whether this comes from a backup, and the nodes may know of later epochs."""
    serving: bool = False
    """Whether the primary is mounted."""
    capacity: int = 0
    """The size that the file system has been grown to. The conversion after a restore inherits it."""
    used_percent: int = 0
    error: str = ""
    failed_at: int = 0
    """Why and when (cluster time, ns) the last conversion or switchover failed, or found no node.

    During the step `fencing`, the error is the evidence against a primary whose node is up.
    """
    failed_on: tuple[str, ...] = ()
    """The IDs of the last nodes that could not make a copy, oldest first."""

    def __repr__(self) -> str:
        return f"ReplicatedVolume(name={self.name!r}, phase={self.phase!r}, epoch={self.epoch})"

    @property
    def is_active(self) -> bool:
        """Whether tasks use the copies."""
        return self.phase in ("replicated", "reverting")

    @property
    def has_served(self) -> bool:
        """Whether tasks use the copies, or used those that a restore or an import has replaced."""
        return self.is_active or self.capacity > 0

    @property
    def is_live(self) -> bool:
        """Whether the volume is neither retired nor removed. Only one live volume can have a given name."""
        return self.phase not in ("retired", "removed")

    @property
    def node_id(self) -> str:
        """The ID of the primary's node, or ""."""
        return self.copies[0].node_id if self.copies else ""

    @property
    def secondary(self) -> Replica | None:
        """The copy that is not the primary."""
        return self.copies[1] if len(self.copies) > 1 else None
