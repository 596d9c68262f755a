"""The stream kinds with which nodes store their volumes in a repository, and their messages.

| Kind | Messages from the agent (<) and from the manager (>), if there is more than the reply |
|---|---|
| `SAVE` | < `ready`; > `freeze` with the parents by volume; < `frozen`; > `thaw`; < the reply |
| | before `ready`, for volumes that no copy fits: < `direct`; > `store` with `StoreParams` |
| | if deferred, before the reply: < `copied` with whether all volumes are, but for those with an error |
| | in `failed`, and with `frozen_for`; > `store` with `StoreParams`, unless all copies are held |
| `RELAY` | < `url`; then for each of restic's requests: < `request`, its body as `data`, `end`; |
| | > `status` and `size`, `data`, `end` with whether it is complete, each with the `id` |

During a `SAVE`, the agent also sends `progress` at any time. It stops as soon as the stream ends.
"""

import re
from typing import Literal

import msgspec

from swarmpy.model.calls import Done, Empty, NodeCall
from swarmpy.model.objects import Repository
from swarmpy.model.streams.volumes import LocalVolume

# How a volume was read. FREEZE: from a copy. DIRECT: directly, and in the last pass with its writers frozen.
# UNCHANGED: directly, with no write meanwhile. COMMAND: directly, after a command. EXCLUDED: not at all.
FREEZE = "freeze"
DIRECT = "direct"
UNCHANGED = "unchanged"
COMMAND = "command"
EXCLUDED = "excluded"


class CopyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Holds a volume's local copy for the snapshot or the checkpoint with this `number`."""

    number: int
    state: Literal["copying", "complete", "restoring", "restored"]
    suffix: str = ""
    """The `Checkpoint.suffix` of a checkpoint's restore. It also identifies that restore."""
    replaced: int = 0
    """The inode number of the data that the restore replaces."""


ANY_ASIDE = -1
"""In `Holds`, the number that stands for all of a volume's copies that were set aside."""


class Holds(msgspec.Struct, frozen=True, kw_only=True):
    """The copies that a node must keep, by volume and number, in the cluster state of the time `at`."""

    at: int = 0
    copies: tuple[tuple[str, int], ...] = ()

    def has_ended(self, name: str, record: CopyRecord) -> bool:
        """Return whether the hold in `record` has ended.

        A hold that is newer than `at` has not, because the cluster state of that time could not list it yet.
        """
        is_known = record.number <= self.at
        return is_known and (name, record.number) not in self.copies and record.state != "restoring"


class ProbeParams(msgspec.Struct, frozen=True, kw_only=True):
    """Tests that the node can write to a repository."""

    repository: Repository
    host: str
    snapshot_id: str


class ProbeReply(msgspec.Struct, frozen=True):
    """The ID of the small restic snapshot that the node has written."""

    end: str


class SaveParams(msgspec.Struct, frozen=True, kw_only=True):
    """Stores volumes as they are at one instant. The timeouts are in seconds."""

    repository: Repository | None = None
    """The repository for all volumes, in place of the gateway. Only the previous release sends it."""
    repositories: dict[str, Repository] = {}
    """By volume, at the gateway."""
    host: str
    snapshot_id: str
    node_name: str
    volumes: tuple[str, ...]
    freeze_timeout: float
    command_timeout: float
    commands: dict[str, str] = {}
    """By service ID, what runs in its tasks instead of a freeze."""
    needs_command: tuple[str, ...] = ()
    """The volumes of tasks that have a snapshot command and should be running. If the command does not run,
    these volumes still have its old result.
    """
    changing: tuple[str, ...] = ()
    """The volumes that changed during an earlier attempt, and are therefore copied."""
    direct: tuple[str, ...] = ()
    """The volumes that are stored without a copy if there is no room for one."""
    backs_off: bool = False
    """Whether to fail at once if a freeze of these volumes has timed out lately."""
    is_extended: bool = False
    """Whether `freeze_timeout` is the longer limit. A scheduled snapshot may run into that limit once
    a day.
    """
    deferred: bool = False
    """Whether the repositories and parents are sent only after the freeze, so that the freeze does not depend
    on them.
    """
    holds: Holds = Holds()
    copy: int = 0
    """The number under which a deferred save holds its copies."""
    from_copy: int = 0
    """The number of the held copies that are stored in place of the volumes."""
    is_stopped: bool = False
    """Whether the tasks have stopped, so that a volume whose copy is held can be read directly."""


class StoreParams(msgspec.Struct, frozen=True, kw_only=True):
    """Where volumes are stored. It is empty if the repository does not answer."""

    repositories: dict[str, Repository]
    parents: dict[str, Parent]


class Parent(msgspec.Struct, frozen=True):
    """A volume's previous restic snapshot, and how that was read. The fields are those of `SavedVolume`."""

    restic_id: str
    method: str
    fingerprint: str = ""
    size: int = 0


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What became of one volume. With `disturbed`, another attempt may succeed. `frozen_for` is in ns."""

    name: str
    restic_id: str = ""
    method: str = ""
    size: int = 0
    added: int = 0
    frozen_for: int = 0
    error: str = ""
    disturbed: bool = False
    fingerprint: str = ""
    cost: int = 0
    too_slow: bool = False
    """Whether it failed because its freeze has timed out, now or lately."""
    held: bool = False
    """Whether it failed because its copy is held for another snapshot or a checkpoint."""
    gone: bool = False
    """Whether it failed because the held copy no longer exists."""


class SaveReply(msgspec.Struct, frozen=True):
    """An outcome for each volume."""

    end: list[Outcome]


class BindsParams(msgspec.Struct, frozen=True):
    """Asks for the sources of bind mounts, each with whether to measure it."""

    paths: dict[str, bool]


class BindsReply(msgspec.Struct, frozen=True):
    """The requested sources that exist. A source that must not be read has `on_disk` set to False."""

    end: list[LocalVolume]


class CleanParams(msgspec.Struct, frozen=True, kw_only=True):
    """Removes the local copies of all volumes but `keep`, unless they are held."""

    keep: tuple[str, ...] = ()
    holds: Holds = Holds()


class ReleaseParams(msgspec.Struct, frozen=True, kw_only=True):
    """Ends the holds on the volumes' copies, apart from those in `holds`, so that the copies may be
    overwritten or removed again.
    """

    volumes: tuple[str, ...]
    holds: Holds


class KeepParams(msgspec.Struct, frozen=True, kw_only=True):
    """Copies volumes that no task uses, and sets the copies aside under `number`."""

    volumes: tuple[str, ...]
    number: int


class KeepReply(msgspec.Struct, frozen=True):
    """The names of the requested volumes that exist."""

    end: list[str]


class Lock(msgspec.Struct, frozen=True, kw_only=True):
    """The holder of a lock in a repository."""

    hostname: str = ""
    pid: int = 0

    @property
    def node_id(self) -> str:
        """The node whose restic made it, or "" if that is not one of swarmpy's."""
        found = re.fullmatch(r"swarmpy-([0-9a-z]+)-[0-9a-f]+", self.hostname)
        return found[1] if found else ""


class LocksParams(msgspec.Struct, frozen=True):
    """Asks whether the processes that hold these locks still run."""

    locks: list[Lock]


class LocksReply(msgspec.Struct, frozen=True):
    """The locks whose process has ended."""

    end: list[Lock]


class StorageRequest(msgspec.Struct, frozen=True):
    """A request of restic's REST protocol. `range` is the header of that name."""

    id: int
    method: str
    path: str
    range: str = ""


PROBE = NodeCall("snapshot.probe", ProbeParams, ProbeReply, timeout=120.0)
SAVE = NodeCall("snapshot.save", SaveParams, SaveReply, timeout=None)
BINDS = NodeCall("snapshot.binds", BindsParams, BindsReply, timeout=None)
CLEAN = NodeCall("snapshot.clean", CleanParams, Done, timeout=120.0)
RELEASE = NodeCall("snapshot.release", ReleaseParams, Done, timeout=10.0)
KEEP = NodeCall("snapshot.keep", KeepParams, KeepReply, timeout=None)
LOCKS = NodeCall("snapshot.locks", LocksParams, LocksReply, timeout=10.0)
RELAY = NodeCall("snapshot.relay", Empty, Empty, timeout=None)
