"""Volumes, with their holds, moves and restores."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object


class VolumeUser(StrictStruct, frozen=True, order=True, gc=False):
    """A slot that keeps data in a volume. `slot` is its key, or 0 in the global modes.

    `service` is a name, so that the data is found again after the service is removed and created again.
    """

    service: str
    slot: int = 0

    @property
    def name(self) -> str:
        """SERVICE.SLOT, or SERVICE in the global modes."""
        return f"{self.service}.{self.slot}" if self.slot else self.service


class ImageVolume(StrictStruct, frozen=True, gc=False):
    """A path at which a service's image declares a volume. `service` is the service's name."""

    service: str
    path: str


class VolumeHold(StrictStruct, frozen=True, gc=False):
    """A lease that keeps tasks off a volume until it is released or `until` (cluster time, ns)."""

    holder: str
    until: int
    reason: str = ""


MovePhase = Literal["queued", "copying", "stopping", "finishing", "committing", "failed"]
"""The steps of a volume move. Its tasks run until `stopping`."""


class VolumeMove(StrictStruct, frozen=True, kw_only=True):
    """A move that the leader carries out. Each volume that takes part has it, on the source node."""

    id: str
    target: str
    """A node ID."""
    requested: bool = False
    """Whether a user asked for it. Otherwise a planner did, and tries again if it fails."""
    overwrite: bool = False
    phase: MovePhase = "queued"
    since: int = 0
    """When the phase began (cluster time, ns)."""
    copied: int = 0
    total: int = 0
    """Bytes processed in this phase, and the size of all volumes that take part."""
    fallback: str = ""
    """Why nothing is copied before the tasks stop, or ""."""
    error: str = ""
    error_code: str = ""
    """The last failure, and the name of its class in model/errors.py."""
    failed_on: tuple[str, ...] = ()
    """The targets of the latest attempts that failed, oldest first."""
    skips_snapshot: bool = False
    """Whether the data that it overwrites is not kept."""


RestorePhase = Literal["queued", "copying", "committing", "failed"]


class VolumeRestore(StrictStruct, frozen=True, kw_only=True):
    """A restore from a snapshot, which the leader carries out. It is stored in the record of the copy that it
    will replace.
    """

    id: str
    snapshot: str
    """restic's ID of the snapshot."""
    taken_at: int
    labels: dict[str, str] = {}
    """The labels of the restored volume."""
    target: str = ""
    """A node ID, or "" until a node can take the volume."""
    name: str = ""
    """The volume's name on the target. A template may make it depend on the node."""
    requested: bool = False
    """Whether a user asked for it. Otherwise it is part of a cluster's restore, and never gives up."""
    overwrite: bool = False
    phase: RestorePhase = "queued"
    since: int = 0
    """When the phase began (cluster time, ns)."""
    written: bool = False
    """Whether an attempt may have put the data in place on the target, so that the next may replace it."""
    copied: int = 0
    total: int = 0
    error: str = ""
    error_code: str = ""
    """The last failure or why there is no target, and the name of its class in model/errors.py."""
    failed_on: tuple[str, ...] = ()
    """The targets of the latest attempts that failed, oldest first."""
    directory: str = ""
    """Where the snapshot is, as in `SavedVolume`."""
    skips_snapshot: bool = False
    """Whether the data that it overwrites is not kept."""
    copy: int = 0
    """The number of the target's local copy, if that is read because the snapshot is not stored."""

    @property
    def empties(self) -> bool:
        """Whether it reads nothing, and leaves the volume empty."""
        return not self.snapshot and not self.copy


class PastRestore(StrictStruct, frozen=True, kw_only=True, gc=False):
    """When a restore ended (cluster time, ns), and when the snapshot that it read was taken."""

    at: int
    taken_at: int


class FolderContent(StrictStruct, frozen=True, kw_only=True, gc=False):
    """Unused. It is declared so that stored state decodes."""

    at: int = 0
    databases: tuple[str, ...] = ()
    has_code: bool = False
    is_shared: bool = False


class Volume(Object, frozen=True, kw_only=True, tag="volume"):
    """What the cluster knows about a named volume on one node. The Engine knows whether it still exists."""

    name: str
    node_id: str
    node_name: str = ""
    """The node's hostname, for messages after the node is removed."""
    driver: str = "local"
    options: dict[str, str] = {}
    """The driver options of its first use. The Engine ignores those of later mounts."""
    users: tuple[VolumeUser, ...] = ()
    """The slots whose current data it holds, sorted. Shared storage has none."""
    left_by: tuple[VolumeUser, ...] = ()
    """The slots that went on to run on another node without this data, sorted."""
    moved_to: str = ""
    """ID of the node that the data was moved to, which makes this a stale copy."""
    unclaimed: bool = False
    """Whether it was imported or moved here and no task has used it yet."""
    hold: VolumeHold | None = None
    provisional: bool = False
    """Whether the object exists only for its hold or its restore, and is deleted with them."""
    resumed: bool = False
    """Whether this was an old copy when a slot started on it and left its current data on another node."""
    move: VolumeMove | None = None
    found: bool = False
    """Whether a survey found it on the node, and no task has used it since."""
    single_writers: tuple[VolumeUser, ...] = ()
    """The users that wrote to it as their service's only replica, sorted. They stay listed when the service
    is scaled up.
    """
    unwritten: bool = False
    """Whether it was created for a read-only mount, and no task has mounted it read-write since."""
    restored_from: int = 0
    """After a restore of the cluster, the cluster time (ns) up to which this record is known to be right. It
    is 0 once the volume's node has confirmed it.
    """
    restore: VolumeRestore | None = None
    restored_by: str = ""
    """The ID of the last `VolumeRestore` that filled it."""
    used_until: int = 0
    """For an old copy, the cluster time (ns) until which it was the current one; 0 if that is unknown."""
    earlier_nodes: tuple[str, ...] = ()
    """The IDs of the last nodes that had its data before a move or a restore."""
    rejoined_from: tuple[str, ...] = ()
    """The last IDs that its node had before it joined the cluster again. The volume's mark still has one of
    them until a task starts there.
    """
    dismissed: bool = False
    """Whether a user has chosen another copy since a slot last left this one."""
    missing: bool = False
    """Whether it has disappeared from its node's Engine, with data that tasks need."""
    kept_for: ImageVolume | None = None
    """Set if only an image declares it; see plan/volumes/kept.py."""
    last_restore: PastRestore | None = None
    folder: FolderContent | None = None
    last_images: dict[str, str] = {}
    """By name, the images that its users had when they were removed; see plan/volumes/last_images.py."""


BindContent = Literal["unknown", "empty", "filled", "network", "special"]
"""What a node has at a path. A network file system, a socket or a device ties no task to the node."""


class BindSource(Object, frozen=True, kw_only=True, tag="bind-source"):
    """What the cluster knows about the source of a writable bind mount on one node."""

    path: str
    node_id: str
    node_name: str = ""
    """The node's hostname, for messages after the node is removed."""
    users: tuple[VolumeUser, ...] = ()
    """The slots that last ran with the path on this node, sorted."""
    content: BindContent = "unknown"
    digest: str = ""
    """Tells copies apart. Like `content`, it is from the last survey."""
    restored_by: str = ""
    """The ID of the last `VolumeRestore` that filled it."""
    last_restore: PastRestore | None = None
    folder: FolderContent | None = None
    last_images: dict[str, str] = {}
    """By name, the images that its users had when they were removed; see plan/volumes/last_images.py."""
