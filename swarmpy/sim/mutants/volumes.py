"""Planted bugs that lose or corrupt a database, which the volumes scenario exposes."""

from swarmpy.api.volumes import operations
from swarmpy.features.snapshots.plan import placement as holders
from swarmpy.plan.scheduler import volumes as placement
from swarmpy.plan.volumes import binds, scratch, sharing, survey, writers
from swarmpy.sim.mutants.base import Patch, bug


@bug("volume-not-awaited", "a task starts elsewhere while the node with its data is down", scenario="volumes")
def _not_awaited() -> list[Patch]:
    return [(placement, "is_pinned", lambda *_: False)]


@bug("image-volume-not-awaited", "a task leaves the data in its image's VOLUME", scenario="volumes")
def _image_volume_not_awaited() -> list[Patch]:
    return [(scratch, "is_scratch_volume", lambda *_: True)]


@bug("folder-not-awaited", "a task starts on another node's empty bind source", scenario="volumes")
def _folder_not_awaited() -> list[Patch]:
    return [(binds, "pinned_paths", lambda *_: ())]


@bug("remote-writer-ignored", "a second task writes to an NFS volume", scenario="volumes")
def _remote_writer_ignored() -> list[Patch]:
    return [(writers, "remote_writers", lambda *_: iter(()))]


@bug(
    "partition-taken-for-death",
    "a database on NFS starts beside one that is cut off",
    scenario="volumes",
    faults=("partition",),
)
def _partition_taken_for_death() -> list[Patch]:
    return [(writers, "is_cut_off", lambda *_: False)]


@bug("marks-ignored", "a restored cluster trusts the backup about where volumes are", scenario="volumes")
def _marks_ignored() -> list[Patch]:
    return [(survey._Copies, "_replay_marks", lambda _: None)]


@bug("renamed-writer", "a renamed service starts beside the old one", scenario="volumes")
def _renamed_writer() -> list[Patch]:
    return [(sharing, "are_rivals", lambda *_: False)]


@bug("last-copy-removed", "volume rm deletes the data of a removed service", scenario="volumes")
def _last_copy_removed() -> list[Patch]:
    return [(operations, "_check_no_data", lambda *_: None)]


@bug("snapshots-stored-once", "one machine has the only copy of a built-in snapshot", scenario="volumes")
def _snapshots_stored_once() -> list[Patch]:
    return [(holders, "COPIES", 1)]
