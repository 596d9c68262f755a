"""The `Restic` port, on the restic program. The rest of the package is imported on first use."""

from pathlib import Path

lazy from swarmpy.features.snapshots.adapter.restic.commands import ResticCommands
lazy from swarmpy.features.snapshots.port.restic import Restic


def make_restic(cache: Path, node_id: str = "") -> Restic:
    """Create the adapter. restic keeps encrypted copies of the repositories' indexes in `cache`."""
    return ResticCommands(cache, node_id)
