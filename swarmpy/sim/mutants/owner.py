"""Planted bugs that lose rows or split them, which the owner scenario exposes."""

from swarmpy.features.snapshots.plan import choice, selection
from swarmpy.model.objects import Service
from swarmpy.plan.releases import data
from swarmpy.plan.volume_lifecycle import inference
from swarmpy.sim.mutants.base import Patch, bug


@bug(
    "last-failure-undone",
    "a rollback keeps the damage of an earlier failed release",
    scenario="owner",
    faults=(),
    first_seed=65,
)
def _last_failure_undone() -> list[Patch]:
    return [(data, "unrepaired_failure", lambda *_: None)]


@bug(
    "older-snapshot-restored",
    "--at ID restores an older snapshot if that one failed",
    scenario="owner",
    faults=(),
    first_seed=98,
)
def _older_snapshot_restored() -> list[Patch]:
    return [(choice, "is_inexact", lambda *_: False)]


@bug("folder-not-stored", "a snapshot is complete without a bound folder", scenario="owner", faults=())
def _folder_not_stored() -> list[Patch]:
    return [(selection, "bind_paths", lambda *_: {}), (selection, "pinned_sources", lambda *_: ())]


@bug("volume-split", "replicas get a copy of one volume on each node", scenario="owner", faults=())
def _volume_split() -> list[Patch]:
    return [(inference, "_reason_to_share", lambda *_: None)]


@bug(
    "versions-overlap", "a sidecar lets two versions write at once", scenario="owner", faults=(), first_seed=7
)
def _versions_overlap() -> list[Patch]:
    every = property(lambda service: frozenset(one.name for one in service.shared_volumes))
    return [(Service, "shared_names", every)]
