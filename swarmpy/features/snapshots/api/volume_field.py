"""The field with its last good snapshot that each volume has in the API's list of volumes."""

from typing import Any

from swarmpy.plan.rules import VolumeField
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.api.render import volumes


def _last_good(now: int, state: ClusterState, is_admin: bool) -> dict[tuple[str, str], dict[str, Any]]:
    """Render each volume's last good snapshot. Only admins get the errors."""
    if state.cluster is None or state.cluster.snapshots is None:
        return {}
    hidden = {} if is_admin else {"error": ""}
    return {key: item | hidden for key, item in volumes(now, state).items()}


SNAPSHOT = VolumeField("snapshot", "snapshots", _last_good)
