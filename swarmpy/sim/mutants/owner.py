"""Planted bugs that make a printed way back give the wrong rows, which the owner scenario exposes."""

from swarmpy.features.snapshots.plan import choice
from swarmpy.plan.releases import data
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
