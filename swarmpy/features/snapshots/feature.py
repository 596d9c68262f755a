"""Connects snapshots, and restores from them, to a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.plan.rules import Rules


class Snapshots(Feature):
    """Takes snapshots, and restores from them."""

    @staticmethod
    def rules() -> Rules:
        """Return the commands on snapshots and restores, and their problems."""
        from swarmpy.features.snapshots.plan import admission, problems, restore_admission, restore_problems
        from swarmpy.plan.rules import Rules

        return Rules(
            commands=(*admission.COMMANDS, *restore_admission.COMMANDS),
            problems=(problems.snapshot_problems, restore_problems.restore_problems),
        )
