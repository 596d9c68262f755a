"""The layout of a cluster's snapshots in restic repositories; see docs/design/snapshots.md.

A snapshot consists of restic snapshots of volumes and of the cluster state, and of a manifest that lists
them. The manifest is written last. A restic snapshot that no manifest lists may be incomplete.

Each volume of each node has a repository of its own, in a directory of the main one.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable, Sequence, Set
from functools import cached_property
from typing import get_args

import msgspec

from swarmpy.model import ids
from swarmpy.model.objects import Release, ReleaseSpec, Repository, SnapshotScope, StoredValue, VolumeUser
from swarmpy.model.objects.snapshots import SnapshotReason
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.volumes import Mark

TAG = "swarmpy"
MANIFEST, VOLUME, CLUSTER, PROBE = "manifest", "volume", "cluster", "probe"
"""The roles of restic snapshots. Each has one as a tag."""
ERASED = "erased"
"""The role of a note that restic snapshots were removed on purpose, although manifests list them."""
REPLACED = "reason=replaced"
"""The tag of a manifest of data that a command replaced. It never counts as the latest."""
SCHEDULED = "scheduled"
"""The tag of a scheduled snapshot's manifest."""
DATA_DIRECTORY = "_data"
"""The one directory in the restic snapshot of a volume."""
MANIFEST_FILE = "manifest.json"
SHORT_ID_LENGTH = 8
RESTIC_ID = re.compile(r"[0-9a-f]{64}")
SCRATCH = "scratch"
"""The directory of the repositories that last for one test or restore."""
_VOLUME_DIRECTORY = re.compile(r"volumes(/[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,254}){3}")
_PART = re.compile(r"(\w+):(\w+):([0-9]{1,19}):([0-9]{1,19}):([^:]+):([01]):([^:]*):([^:]+)")


def cluster_directory(cluster_id: str) -> str:
    """Return the directory that has the repositories of a cluster's volumes."""
    return f"volumes/{cluster_id}"


def is_path(name: str) -> bool:
    """Return whether a volume's name is the source of a bind mount. Snapshots treat both alike."""
    return name.startswith("/")


def stored_name(name: str) -> str:
    """Return a volume's name as directories and tags have it. A bind mount's path becomes `_` and a hash,
    which cannot collide with a volume because no Engine allows such a name.
    """
    return f"_{hashlib.sha256(name.encode()).hexdigest()[:32]}" if is_path(name) else name


def volume_directory(cluster_id: str, node_id: str, name: str) -> str:
    """Return the directory of a volume's repository. If `name` came from a node, the caller must check the
    result with `is_volume_directory`.

    The name does not come last, because rclone would mistake a directory called `data` for a repository's
    packs.
    """
    return f"{cluster_directory(cluster_id)}/{stored_name(name)}/{node_id}"


def is_volume_directory(directory: str) -> bool:
    """Return whether `directory` has the form of a volume's directory, and so cannot point anywhere else."""
    return _VOLUME_DIRECTORY.fullmatch(directory) is not None


def within(storage: Repository, directory: str) -> Repository:
    """Return the repository in a directory of the main repository, or for "" the main repository itself.

    Each built-in repository has its own password, so that a node cannot pass off the keys of one as those of
    another.
    """
    if not directory:
        return storage
    password = storage.password
    if storage.is_built_in:
        password = hmac.new(password.encode(), directory.encode(), "sha256").hexdigest()
    location = f"{storage.location.rstrip('/')}/{directory}"
    return msgspec.structs.replace(storage, location=location, password=password)


def host_of(cluster_id: str) -> str:
    """Return the host name under which a cluster stores its restic snapshots."""
    return f"swarmpy-{cluster_id}"


def tags_of(role: str, snapshot_id: str) -> tuple[str, ...]:
    """Return the tags that every restic snapshot has."""
    return (TAG, role, f"snapshot={snapshot_id}")


def process_name(node_id: str, token: str) -> str:
    """Return the host name under which one restic process of a node runs."""
    return f"swarmpy-{node_id}-{token}"


class Part(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """What a manifest's tag says of one of its entries, so that a listing need not read each manifest."""

    snapshot_id: str
    restic_id: str
    """Both IDs are short."""
    taken_at: int
    size: int
    node_id: str
    in_use: bool
    """Whether it was a slot's current data."""
    stack: str
    name: str
    """See `stored_name`."""

    @property
    def tag(self) -> str:
        """The tag, which has the fields in their order."""
        stored = f"{self.snapshot_id}:{self.restic_id}:{self.taken_at}:{self.size}"
        return f"has={stored}:{self.node_id}:{self.in_use:d}:{self.stack}:{self.name}"

    @classmethod
    def parse(cls, value: str) -> Part | None:
        """Return the part in a tag's value, or None if it has another form."""
        if not (found := _PART.fullmatch(value)):
            return None
        snapshot_id, restic_id, taken_at, size, node_id, in_use, stack, name = found.groups()
        return cls(
            snapshot_id=snapshot_id,
            restic_id=restic_id,
            taken_at=int(taken_at),
            size=int(size),
            node_id=node_id,
            in_use=in_use == "1",
            stack=stack,
            name=name,
        )


class ResticSnapshot(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """An entry of a repository's listing. `time` is in ns since the epoch."""

    id: str
    time: int
    host: str
    tags: tuple[str, ...] = ()
    directory: str = ""
    """The directory of the snapshot's repository, or "" for the main one."""

    @property
    def short_id(self) -> str:
        """The prefix of its ID by which tags name it."""
        return self.id[:SHORT_ID_LENGTH]

    def values(self, key: str) -> Sequence[str]:
        """Return the values of its tags of the form KEY=VALUE."""
        return self._values.get(key, [])

    @cached_property
    def _values(self) -> dict[str, list[str]]:
        """The tags are read only once, because a manifest has one for each volume of the cluster."""
        found: dict[str, list[str]] = {}
        for tag in self.tags:
            key, separator, value = tag.partition("=")
            if separator:
                found.setdefault(key, []).append(value)
        return found

    @cached_property
    def parts(self) -> tuple[Part, ...]:
        """The entries of a manifest. There are none if its tags leave them unknown."""
        return tuple(filter(None, map(Part.parse, self.values("has"))))

    @property
    def own_parts(self) -> list[Part]:
        """The entries that a manifest's snapshot stored itself. Its other entries are repeated from earlier
        snapshots.
        """
        key = "".join(self.values("snapshot"))
        return [part for part in self.parts if key.startswith(part.snapshot_id)]

    def release_of(self, stack: str) -> int | None:
        """Return the number of the stack's release that a manifest has, if it has one."""
        numbers = (text.removeprefix(f"{stack}:") for text in self.values("runs"))
        return next((int(text) for text in numbers if text.isdecimal() and len(text) < 19), None)

    @property
    def scope(self) -> SnapshotScope | None:
        """The scope of a manifest, without its volumes' nodes."""
        reasons = (one for one in get_args(SnapshotReason) if one in self.values("reason"))
        if (reason := next(reasons, None)) is None:
            return None
        numbers = (int(text) for text in self.values("release") if text.isdecimal() and len(text) < 19)
        return SnapshotScope(
            reason=reason,
            stack="".join(self.values("stack")),
            volumes=tuple((name, "") for name in self.values("of")),
            release=next(numbers, 0),
            user_id="".join(self.values("by")),
        )


def erased_ids(stored: Iterable[ResticSnapshot]) -> set[str]:
    """Return the short IDs of the restic snapshots that were removed on purpose."""
    return {key for item in stored if ERASED in item.tags for key in item.values("erased")}


def shrinks_of(manifest: ResticSnapshot) -> dict[str, str]:
    """Return the `snapshot_id` of each of a manifest's `shrinks`, by the short ID of its restic snapshot."""
    pairs = (value.partition(":") for value in manifest.values("shrank"))
    return {key: snapshot_id for key, _, snapshot_id in pairs}


class Shrink(msgspec.Struct, frozen=True):
    """A volume's last snapshot from before it shrank by half. `at` is the time (wall-clock ns) of the
    snapshot that noticed the shrinking.
    """

    volume: str
    restic_id: str
    snapshot_id: str
    size: int
    at: int


class SavedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume in the repository, as it was at `taken_at` (wall-clock ns)."""

    name: str
    node_id: str
    node_name: str
    restic_id: str
    snapshot_id: str
    """The snapshot that stored it. Later manifests repeat the entry until there is a newer one."""
    taken_at: int
    size: int = 0
    """The length of its files in bytes. Holes and further hard links do not count."""
    method: str = ""
    """Why it is consistent: `freeze`, `direct`, `unchanged` (nothing wrote to it meanwhile) or `command`."""
    labels: dict[str, str] = {}
    options: dict[str, str] = {}
    users: tuple[VolumeUser, ...] = ()
    mark: Mark | None = None
    directory: str = ""
    """The directory of the repository that has `restic_id`, within the main one; "" for the main one."""
    fingerprint: str = ""
    """A fingerprint of the volume's files. While the volume has the same fingerprint, this restic snapshot
    has its current files.
    """
    cost: int = 0
    """The CPU time (ns) that its node spent on it, if that may delay its next snapshot.

    A volume that needs a long freeze is charged a day's budget.
    """
    copy: int = 0
    """As in `VolumeRestore`. No stored manifest has it."""
    stack: str | None = None
    """The stack that owned it, whose deployers may restore it, or "" for none. None if unknown."""

    @property
    def part(self) -> Part:
        """What the manifest's tags say of it."""
        return Part(
            snapshot_id=self.snapshot_id[: ids.SHORT_ID_LENGTH],
            restic_id=self.restic_id[:SHORT_ID_LENGTH],
            taken_at=self.taken_at,
            size=self.size,
            node_id=self.node_id,
            in_use=bool(self.users),
            stack=self.stack or "",
            name=stored_name(self.name),
        )


class SavedCluster(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster state and the pushed images in the repository."""

    restic_ids: tuple[str, ...]
    snapshot_id: str
    taken_at: int


class SavedRelease(msgspec.Struct, frozen=True, kw_only=True):
    """The release that ran on a stack's data, with its specs."""

    release: Release
    specs: tuple[ReleaseSpec, ...]
    values: tuple[StoredValue, ...] = ()


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The latest good copy of everything, as of one snapshot. It is stored as JSON."""

    id: str
    cluster_id: str
    taken_at: int
    started_at: int = 0
    """When the snapshot began. `taken_at` is when it ended, and users see `time`."""
    swarmpy_version: str = ""
    cluster: SavedCluster | None = None
    volumes: tuple[SavedVolume, ...] = ()
    errors: tuple[str, ...] = ()
    """What this snapshot should have stored and did not. It is complete if there are none."""
    scope: SnapshotScope | None = None
    shrinks: tuple[Shrink, ...] = ()
    """Each manifest repeats these for a month, so that retention finds them in the tags of the newest
    manifest.
    """
    scheduled: bool = False
    whole_stacks: tuple[str, ...] = ()
    """If it is partial only because it skipped some volumes, the stacks for which it is complete."""
    releases: tuple[SavedRelease, ...] = ()
    """The release of each stack whose data this snapshot stored itself."""

    @property
    def restic_ids(self) -> tuple[str, ...]:
        """The restic snapshots that it lists."""
        return (*(self.cluster.restic_ids if self.cluster else ()), *(one.restic_id for one in self.volumes))

    @property
    def own_volumes(self) -> tuple[SavedVolume, ...]:
        """The entries that this snapshot stored itself. Its other entries are repeated from earlier
        snapshots.
        """
        return tuple(one for one in self.volumes if one.snapshot_id == self.id)

    @property
    def time(self) -> int:
        """The time of its newest data or, without any, of its start."""
        return max((one.taken_at for one in self.own_volumes), default=self.started_at or self.taken_at)

    def without(self, erased: Set[str]) -> Manifest:
        """Return it without the parts that have these short IDs."""
        volumes = tuple(one for one in self.volumes if one.restic_id[:SHORT_ID_LENGTH] not in erased)
        cluster = None
        if self.cluster and self.cluster.restic_ids[0][:SHORT_ID_LENGTH] not in erased:
            parts = tuple(key for key in self.cluster.restic_ids if key[:SHORT_ID_LENGTH] not in erased)
            cluster = msgspec.structs.replace(self.cluster, restic_ids=parts)
        return msgspec.structs.replace(self, volumes=volumes, cluster=cluster)

    @property
    def tags(self) -> tuple[str, ...]:
        """The tags of its own restic snapshot. Retention needs only these, and reads no manifest."""
        uses = (f"uses={key[:SHORT_ID_LENGTH]}" for key in self.restic_ids)
        sizes = [one.size for one in self.own_volumes]
        summary = "partial" if self.errors else "complete", f"volumes={len(sizes)}", f"size={sum(sizes)}"
        scope = self.scope.tags if self.scope else ()
        if self.scheduled:
            scope += (SCHEDULED,)
        started = f"started={self.started_at // SECOND}"
        parts = (one.part.tag for one in self.volumes)
        shrinks = (f"shrank={one.restic_id[:SHORT_ID_LENGTH]}:{one.snapshot_id}" for one in self.shrinks)
        whole = (f"whole={stack}" for stack in self.whole_stacks)
        runs = (f"runs={one.release.stack}:{one.release.number}" for one in self.releases)
        return (
            *tags_of(MANIFEST, self.id),
            *summary,
            started,
            *scope,
            *uses,
            *parts,
            *shrinks,
            *whole,
            *runs,
        )
