"""Planted bugs that lose or corrupt a database, which the volumes scenario exposes."""

from __future__ import annotations

from swarmpy.api.volumes import operations
from swarmpy.plan.scheduler import volumes as placement
from swarmpy.plan.volumes import sharing, survey
from swarmpy.sim.mutants.base import Patch, bug


@bug("volume-not-awaited", "a task starts elsewhere while the node with its data is down", scenario="volumes")
def _not_awaited() -> list[Patch]:
    return [(placement, "is_pinned", lambda *_: False)]


@bug("marks-ignored", "a restored cluster trusts the backup about where volumes are", scenario="volumes")
def _marks_ignored() -> list[Patch]:
    return [(survey._Copies, "_replay_marks", lambda _: None)]


@bug("renamed-writer", "a renamed service starts beside the old one", scenario="volumes")
def _renamed_writer() -> list[Patch]:
    return [(sharing, "is_same_program", lambda *_: False)]


@bug("last-copy-removed", "volume rm deletes the data of a removed service", scenario="volumes")
def _last_copy_removed() -> list[Patch]:
    return [(operations, "_check_no_data", lambda *_: None)]
