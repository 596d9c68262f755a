"""The field with its last good snapshot that each volume has in the API's list of volumes."""

from typing import Any

from swarmpy.model.objects import User
from swarmpy.plan.rules import VolumeField
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.api.render import volumes
lazy from swarmpy.features.snapshots.plan.owners import Access


def _last_good(now: int, state: ClusterState, user: User | None) -> dict[tuple[str, str], dict[str, Any]]:
    """Render each volume's last good snapshot. A viewer gets no command, as it could not run one."""
    if state.cluster is None or state.cluster.snapshots is None:
        return {}
    if user is None or user.role == "deployer":
        return volumes(now, state, Access(state, user))
    found = volumes(now, state, Access(state, None))
    return {key: item | {"error": "", "command": ""} for key, item in found.items()}


SNAPSHOT = VolumeField("snapshot", "snapshots", _last_good)
