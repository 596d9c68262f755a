"""The stream kinds for node-local volumes, and their messages.

| Kind | Messages from the agent (<) and from the manager (>), if there is more than the reply |
|---|---|
| `LIST` | < a reply for each volume, and one with `end` |
| `EXPORT` | < `data`, repeatedly; < the reply |
| `IMPORT` | < `ready`; > `data`, repeatedly; > `end` with a `Checksum`; < `staged`; > `commit`; < the reply |
| `SEND` | < `ready`; for each pass: > `pass`; <> `data`; < `passed` |
| `RECEIVE` | < `ready`; for each pass: > `pass`; <> `data`, < `bytes`; < `passed`; |
| | after the last: < `staged`; > `commit`; < the reply |
| `RESTORE` | < `ready`; < `bytes`, repeatedly; < `staged`; > `commit`; < the reply |

An `IMPORT`, `RECEIVE` or `RESTORE` that ends before `commit` changes nothing.

`SEND` and `RECEIVE` are the ends of an incremental copy. The manager names a `Pass`, and relays `data` both
ways until each end has sent an empty one. A node that cannot take part answers with
Unimplemented instead of `ready`.
"""

from enum import StrEnum

import google_crc32c
import msgspec

from swarmpy.model.calls import Done, Empty, NodeCall
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Repository, VolumeUser


class Pass(StrEnum):
    """The passes of an incremental copy, in their order."""

    PRECOPY = "precopy"
    """Copies the files with a new size or time while the source is in use. It runs any number of times."""
    DIFFERENCE = "difference"
    """Does the same once the source is idle."""
    VERIFY = "verify"
    """Compares all content and copies what differs, because a write through mmap may not change a file's
    modification time.
    """


class VolumeContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A container that mounts a volume. `task_id` is "" for a standalone container."""

    id: str
    name: str
    running: bool
    task_id: str = ""


class Mark(msgspec.Struct, frozen=True, kw_only=True):
    """What a node stores beside a volume: at cluster time `at` (ns), the data of `users` was in this copy,
    or had just moved to the node `moved_to`. It outlives the cluster state; see plan/volumes/survey.py.
    """

    at: int
    node: str
    """The ID that the node had then."""
    users: tuple[VolumeUser, ...] = ()
    moved_to: str = ""
    moved_to_name: str = ""
    until: int = 0
    """When the node removes the volume (its own time, ns), or 0 if it does not."""


class MarkParams(msgspec.Struct, frozen=True, kw_only=True):
    """Marks the volume `name`, unless it has a later mark."""

    name: str
    mark: Mark


class LocalVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume in a node's Engine."""

    name: str
    driver: str = "local"
    on_disk: bool = True
    """Whether its data is in `mountpoint`. It is elsewhere for a plugin's volume, or one with a device."""
    mountpoint: str = ""
    created_at: str = ""
    labels: dict[str, str] = {}
    options: dict[str, str] = {}
    """The driver's options. They can hold passwords, so they must not reach API replies or logs."""
    containers: tuple[VolumeContainer, ...] = ()
    size: int | None = None
    """Bytes of disk space used, or None if that was not measured."""
    copies_size: int = 0
    """The bytes of its local copies, for snapshots and checkpoints. It is measured with `size`."""
    empty: bool = False
    mark: Mark | None = None
    """Like `empty`, this is read only for a survey."""
    aside: int = 0
    """If set, selects the local copy that was set aside under this number, in place of the usual local copy.
    It is used only within the volume's node.
    """


def check_access(volume: LocalVolume, *, idle: bool = False) -> None:
    """Raise FailedPrecondition if the volume cannot be copied or, with `idle`, a running container has it."""
    if not volume.on_disk:
        raise FailedPrecondition(
            f"volume {volume.name} uses a volume plugin or a device, so its data is not in the Engine's "
            "directory: copy it with the tools of that storage"
        )
    if idle and (users := [item.name for item in volume.containers if item.running]):
        raise FailedPrecondition(
            f"volume {volume.name} is in use by running container {', '.join(users)}: stop that first"
        )


class ListParams(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the volume `name`, or all if it is empty."""

    name: str = ""
    sizes: bool = False
    survey: tuple[str, ...] = ()
    """Selects these volumes instead, with their marks."""


class ListReply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One volume, or the end of the listing."""

    volume: LocalVolume | None = None
    end: bool = False


class RemoveParams(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the volume to remove."""

    name: str


class RenameParams(msgspec.Struct, frozen=True, kw_only=True):
    """Moves the files of the volume `name` into a new volume, which is in no snapshot."""

    name: str
    new_name: str


class VolumeParams(msgspec.Struct, frozen=True, kw_only=True):
    """Selects a volume. With `idle`, an export fails if a running container uses it."""

    name: str
    idle: bool = False


class ImportParams(msgspec.Struct, frozen=True, kw_only=True):
    """The target of an import. `size` is the disk space needed.

    `labels` and the driver's `options` apply if the volume is created.
    """

    name: str
    overwrite: bool = False
    labels: dict[str, str] = {}
    options: dict[str, str] = {}
    size: int = 0


class RestoreParams(msgspec.Struct, frozen=True, kw_only=True):
    """Fills the volume `target` from the restic snapshot with the ID `snapshot`."""

    repository: Repository
    snapshot: str
    target: ImportParams


class WriteBackParams(msgspec.Struct, frozen=True, kw_only=True):
    """Gives the volume `target` the files of its local copy with the number `copy`. It runs as `RESTORE`."""

    copy: int
    target: ImportParams


class Checksum(msgspec.Struct):
    """The length and CRC-32C of an archive."""

    size: int = 0
    crc: int = 0

    def update(self, data: bytes) -> None:
        """Add the next part of the archive."""
        self.size += len(data)
        self.crc = google_crc32c.extend(self.crc, data)


class ExportReply(msgspec.Struct, frozen=True):
    """Ends an archive."""

    end: Checksum


LIST = NodeCall("volume.list", ListParams, ListReply, timeout=30.0)
MARK = NodeCall("volume.mark", MarkParams, Done, timeout=None)
REMOVE = NodeCall("volume.remove", RemoveParams, Done, timeout=None)
RENAME = NodeCall("volume.rename", RenameParams, Done, timeout=None)
EXPORT = NodeCall("volume.export", VolumeParams, ExportReply, timeout=None)
IMPORT = NodeCall("volume.import", ImportParams, Done, timeout=None)
SEND = NodeCall("volume.send", VolumeParams, Empty, timeout=None)
RECEIVE = NodeCall("volume.receive", ImportParams, Done, timeout=None)
RESTORE = NodeCall("volume.restore", RestoreParams, Done, timeout=None)
WRITE_BACK = NodeCall("volume.write-back", WriteBackParams, Done, timeout=None)
