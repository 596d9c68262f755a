"""The copy of a service's volumes from before a new image; see docs/design/checkpoints.md."""

from typing import Literal

from swarmpy.model.ids import derive_id
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.volumes import VolumeRestore

CheckpointPhase = Literal[
    "copying", "ready", "trial", "kept", "restoring", "restored", "skipped", "discarding"
]


class Checkpoint(Object, frozen=True, kw_only=True, tag="checkpoint"):
    """One copy of each of `volumes`, on their node. Times are cluster time in ns."""

    service: str
    """A name, so that the copy is found again after the service is removed and created again."""
    stack: str = ""
    node_id: str
    volumes: tuple[str, ...]
    number: int
    """Identifies the copies on the node. A later checkpoint has a higher number."""
    spec: str
    image: str
    """The version of the service that the copied data belongs to."""
    phase: CheckpointPhase = "copying"
    since: int = 0
    """When the phase began."""
    taken_at: int = 0
    served_at: int = 0
    """When a version was first seen to serve after the copy was taken, or 0. An early crash resets it."""
    reason: str = ""
    """Why the checkpoint was skipped, why its copy is not restored automatically, or what holds up its
    restore.
    """
    failure: str = ""
    failed_version: int = 0
    """Why the update to this `spec_version` failed, while its failure action waits for the restore."""
    requested: bool = False
    """Whether a user asked for its restore. Only the previous release sets it."""
    suffix: str = ""
    """The number under which a restore sets the replaced data aside. Until a cluster's upgrade is complete,
    it is instead the name suffix of the volumes that receive the replaced data.
    """
    has_snapshot: bool = False
    """Whether a snapshot has been queued that stores the copies."""
    stored: tuple[VolumeRestore, ...] = ()
    """The copies that this snapshot has stored. A later snapshot may overwrite them on the node."""

    @property
    def snapshot_id(self) -> str:
        """The ID of the snapshot that stores its copies."""
        return derive_id(self.id, "snapshot")

    @property
    def replaced_id(self) -> str:
        """The ID of the snapshot of the data that its restore has replaced."""
        return derive_id(self.id, "replaced")

    @property
    def keys(self) -> tuple[tuple[str, str], ...]:
        """Each volume's name and its node's ID."""
        return tuple((name, self.node_id) for name in self.volumes)

    @property
    def is_pending(self) -> bool:
        """Whether the copy has yet to be completed."""
        return self.phase in ("copying", "ready")

    @property
    def has_copy(self) -> bool:
        """Whether there is a complete copy that could be put back."""
        return self.phase in ("trial", "kept")
