"""Snapshots of volumes, and the repository that stores them."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object
from swarmpy.model.restic import BUILT_IN


class Repository(StrictStruct, frozen=True, kw_only=True):
    """A restic repository and its credentials; see model/restic.py. Keys and certificates are PEM."""

    location: str
    password: str
    env: dict[str, str] = {}
    ssh_key: str = ""
    known_hosts: str = ""
    ca_bundle: str = ""

    def __repr__(self) -> str:
        return f"Repository(location={self.location.rpartition('@')[2]!r})"

    @property
    def is_built_in(self) -> bool:
        """Whether it is the one that the cluster keeps on its own nodes."""
        return self.location.partition("/")[0] == BUILT_IN

    @property
    def secrets(self) -> list[str]:
        """The values that no message may contain."""
        private = (value for name, value in self.env.items() if name != "AWS_DEFAULT_REGION")
        login = (
            self.location.rpartition("@")[0].rpartition(":")[2] if self.location.startswith("rest:") else ""
        )
        return [value for value in (self.password.strip(), login, *private) if value]


class BuiltInRepository(StrictStruct, frozen=True, kw_only=True):
    """The repository on the cluster's own nodes."""

    repository: Repository
    retired_at: int = 0
    """When another took its place or snapshots were turned off (cluster time, ns); 0 while it is in use."""


class SnapshotPlacement(Object, frozen=True, kw_only=True, tag="snapshot-placement"):
    """The nodes that store one directory of the built-in repository. Its ID is the directory, after a `/`."""

    holders: tuple[str, ...] = ()
    """The IDs of the nodes that have every acknowledged file. None is left after an erasure."""

    @property
    def directory(self) -> str:
        """The directory, or "" for the main repository."""
        return self.id.removeprefix("/")


class SnapshotSettings(StrictStruct, frozen=True, kw_only=True):
    """Where and when snapshots are taken. Times are wall-clock ns."""

    repository: Repository
    schedule: str = ""
    """A cron expression or macro, or "" for snapshots on request only."""
    timezone: str = ""
    keep: dict[str, int] = {}
    """The retention policy, by rule. Without one, all snapshots are kept."""
    exclude: tuple[str, ...] = ()
    """Patterns for the names of volumes to leave out."""
    include: tuple[str, ...] = ()
    """Patterns for the bind mounts to store whatever their size."""
    freeze_timeout: int = 0
    """In ns; 0 for the default."""
    command_timeout: int = 0
    """The timeout of a service's snapshot command, in ns; 0 for the default."""
    since: int = 0
    """When the schedule or the repository was last changed."""
    suspended: bool = False
    """Whether the cluster was restored. The original may still be using the repository."""
    verify_weeks: int = 0
    """In how many weekly parts the repository is read back; 0 for the default, -1 for never."""
    legacy_nodes: tuple[str, ...] | None = None
    """Only migrations/cluster.py uses it."""
    password_shown: bool = False
    """Whether an admin has asked for the password, to keep it elsewhere."""


LeftOut = Literal["", "size", "remote", "device", "system", "scratch", "unwritten", "unnamed"]
"""Why snapshots do not read a volume, apart from an exclusion by the user. If the volume's entry also has an
error, the snapshots lack its data.
"""


class VolumeSnapshot(StrictStruct, frozen=True, kw_only=True, gc=False):
    """A volume's last good snapshot, if `taken_at` is set, and why the latest attempt failed, if it did."""

    name: str
    node_id: str
    node_name: str = ""
    taken_at: int = 0
    restic_id: str = ""
    size: int = 0
    method: str = ""
    frozen_for: int = 0
    """How long its writers were frozen, in ns."""
    error: str = ""
    retired: bool = False
    """Whether the volume is no longer part of snapshots, because it was removed or excluded, or because its
    node was removed.
    """
    directory: str = ""
    """Where the snapshot is. This and `cost` are as in `SavedVolume`."""
    cost: int = 0
    left_out: LeftOut = ""
    space: int = 0
    """The bytes that its snapshots take on all nodes, in the built-in repository."""
    local: bool = False
    """Whether it is not stored yet, so that only the node's local copy has it."""
    snapshot_id: str = ""
    """The short ID of the snapshot that stored it. It is "" if that is unknown."""
    stack: str = ""
    """As in `SavedVolume`, if `snapshot_id` is set."""
    empty: bool = False
    """Whether it had no files at the attempt that failed."""


SnapshotReason = Literal["request", "release", "replaced", "removed"]


class SnapshotScope(StrictStruct, frozen=True, kw_only=True):
    """Why a snapshot reads only some volumes, and which. Such a snapshot stores no cluster state."""

    reason: SnapshotReason
    """A user's request, a release that is about to begin, or a command that replaces or removes the data."""
    stack: str = ""
    volumes: tuple[tuple[str, str], ...] = ()
    """Each volume's name and its node's ID."""
    release: int = 0
    """The number of the stack's release that it precedes."""
    user_id: str = ""
    """Who asked for it, unless that was an admin."""

    @property
    def tags(self) -> tuple[str, ...]:
        """The tags of its manifest. `of` names each volume."""
        values = {"reason": self.reason, "stack": self.stack, "release": self.release, "by": self.user_id}
        names = sorted({f"of={name}" for name, _ in self.volumes})
        return (*(f"{key}={value}" for key, value in values.items() if value), *names)


SnapshotState = Literal["queued", "running", "complete", "partial", "failed"]


class Snapshot(Object, frozen=True, kw_only=True, tag="snapshot"):
    """A snapshot, or a verification of the repository, that the leader runs. Times are wall-clock ns."""

    verify: bool = False
    scheduled: bool = False
    state: SnapshotState = "queued"
    requested_at: int = 0
    started_at: int = 0
    ended_at: int = 0
    attempts: int = 0
    """How many leaders have begun it."""
    progress: str = ""
    errors: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    """Describes the volumes that this snapshot has left to the next scheduled snapshot. That is not a
    failure.
    """
    restic_id: str = ""
    """The ID of its manifest, once that is stored."""
    stored: int = 0
    size: int = 0
    added: int = 0
    """The number of volumes that it stored, their bytes, and the bytes that they added to the repository."""
    volumes: tuple[VolumeSnapshot, ...] = ()
    """The volumes' entries. Of the snapshots without a scope, only the latest with a manifest keeps them."""
    retention: Literal["", "pending", "done", "pruned", "failed"] = ""
    """The removal of expired snapshots, which follows each snapshot."""
    retention_error: str = ""
    erases: bool = False
    """Whether its retention erases all snapshots of the removed volumes in `scope`."""
    displaced: tuple[str, ...] = ()
    """The volumes whose last snapshot its retention removed, because a disk was short of room."""
    lost: tuple[str, ...] = ()
    """Describes the restore points that its retention removed because a disk was short of room. Each
    description begins with the volume's name.
    """
    made_room: bool = False
    """Whether its retention has made room for a volume that the snapshot could not store. The snapshot is
    then repeated.
    """
    scope: SnapshotScope | None = None
    """None if it is of the whole cluster."""
    copied_at: int = 0
    """Before a release, when the nodes had local copies of all its volumes."""
    copy: int = 0
    """The number under which the nodes hold those copies until they are stored (cluster time, ns)."""
    required: tuple[tuple[str, str], ...] = ()
    """The volumes that must be copied. The release fails if one of them is not."""

    @property
    def ended(self) -> bool:
        """Whether its outcome is known."""
        return self.state not in ("queued", "running")

    @property
    def keys(self) -> tuple[tuple[str, str], ...]:
        """The volumes of its scope."""
        return self.scope.volumes if self.scope else ()

    @property
    def local_keys(self) -> list[tuple[str, str]]:
        """The volumes that it has only as local copies."""
        return [(one.name, one.node_id) for one in self.volumes if one.local]

    @property
    def precedes_release(self) -> bool:
        """Whether a release waits for its local copies, which are stored afterwards."""
        return self.scope is not None and self.scope.reason == "release"

    @property
    def is_of_replaced_data(self) -> bool:
        """Whether it is a snapshot of data that a command replaced. Such a snapshot repeats no entries of
        other snapshots, and they repeat none of its entries.
        """
        return self.scope is not None and self.scope.reason == "replaced"
